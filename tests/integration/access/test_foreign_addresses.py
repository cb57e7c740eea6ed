"""An administrator who exports, registers or collects for a team follows no address that its writer could not."""

import hashlib
import os
from functools import partial
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from replica.client import connect
from synod.cli.md import mlflow_export
from synod.console.artifacts.root import ArtifactRoot
from synod.datasets.content import ContentError
from synod.metadata import Metadata
from synod.metadata.mlflow.exporter.source import SourceStore
from synod.metadata.model.errors import Protected
from synod.metadata.objects.file_registry import Registration, Release
from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_paths import confined_directory, parse_path, prefix_tag
from synod.metadata.storage.keys import Keys
from tests.integration.access.protected_team import protected_team
from tests.support.file_site import read_tree
from tests.support.nodes import shared_nodes

pytestmark = pytest.mark.heavy

SECRET = b"not the team's"


@pytest.fixture(scope="module")
def neighbour(shared_site, tmp_path_factory):
    """The file of another team."""
    with protected_team(shared_site, tmp_path_factory.mktemp("neighbour")) as team:
        return team.writer.log({"weights": SECRET}, name="secret")


def exported(md, obj, include=()):
    """Return the contents of the files that an export would upload, and its refusals."""
    source, contents, refusals = SourceStore(md, None, None, include), [], []
    try:
        if (files := source.files_of(md.get(obj.id))) is not None:
            files, refusals = source.allowed_part(files)
        if files is not None:
            with source.downloaded(files) as directory:
                contents = sorted(read_tree(Path(directory)).values())
    except ContentError as error:
        refusals = [str(error)]
    return contents, refusals + source.take_refusals()


def point_at(md, uri, **fields):
    """Return a run with a file of its own, and an output at an address."""
    with md.execution("synod.run", context="e") as run:
        run.log_artifact(b"own", "own.txt")
        run.output("synod.file", name="extra", uri=uri, **fields)
    return run


@pytest.mark.parametrize("sees_root", [False, True])
def test_an_export_refuses_foreign_and_local_files_until_they_are_included(
    neighbour, protected, monkeypatch, sees_root
):
    if sees_root:
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(protected.site.root))
    private, root = protected.directory({"note": SECRET}), protected.site.root
    own = root / protected.path_of(protected.other)
    (root / "loose").mkdir(exist_ok=True)
    (root / "loose/note").write_bytes(SECRET)
    os.symlink(private, own.parent / "link")
    disguise = f"{'0' * 32}/artifacts/"
    for uri in (
        *(neighbour.uri, f"{neighbour.uri}weights", f"file://{own}/../../../../{protected.path_of(neighbour)}/"),
        *(f"file://{private}/", f"{private}/note", f"file://{private}/#/{disguise}", f"file://{private}/?/{disguise}"),
        *(f"file://{own.parent}/link/", f"file://{root}/", f"file://{root}/stores/*/*/*/*/weights", f"{root}/loose/"),
        *(f"simplecache::file://{private}/note", f"local://{own.parent}/link/note"),
    ):
        contents, (refusal,) = exported(protected.admin.md, point_at(protected.writer.md, uri))
        assert (contents, "--include" in refusal or "symbolic link" in refusal) == ([b"own"], True), uri
    run = point_at(protected.writer.md, f"file://{private}/")
    assert exported(protected.admin.md, run, [str(private)]) == ([SECRET, b"own"], [])
    run = point_at(protected.writer.md, neighbour.uri)
    assert exported(protected.admin.md, run, [str(root)])[0] == [b"own"]
    assert exported(protected.admin.md, run, [neighbour.uri]) == ([SECRET, b"own"], [])


def test_a_known_digest_admits_data_in_place_but_never_another_teams(neighbour, protected):
    md, digest = protected.writer.md, "sha256:" + hashlib.sha256(SECRET).hexdigest()
    private = protected.directory({"note": SECRET, "other": b"unknown"})
    assert exported(protected.admin.md, point_at(md, f"{private}/note", digest=digest)) == ([SECRET, b"own"], [])
    for uri in (f"{private}/other", f"{private}/", f"{neighbour.uri}weights"):
        contents, refusals = exported(protected.admin.md, point_at(md, uri, digest=digest))
        assert (set(contents) - {b"own"}, len(refusals)) == (set(), 1), uri
    in_place = md.publish(md.draft("model", "in-place", data=private, copy=False))
    assert exported(protected.admin.md, in_place) == ([SECRET, b"unknown"], [])
    listing_only = md.publish(md.draft("model", "forged", uri=in_place.uri, properties=in_place.custom))
    assert exported(protected.admin.md, listing_only)[0] == []


def test_an_export_takes_a_clients_own_root_but_lists_no_other_location(protected, tmp_path, monkeypatch):
    private, writer = protected.directory({"note": SECRET}), protected.writer
    experiment = writer.call("POST", "experiments/create", name="x", artifact_location=f"file://{private}/#").json()
    run_id = writer.call("POST", "runs/create", **experiment).json()["run"]["info"]["run_id"]
    contents, (refusal,) = exported(protected.admin.md, writer.md.by_external_id(run_id))
    assert (contents, "--include" in refusal) == ([], True)
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "laptop"))
        model = writer.log({"weights": b"from a laptop"}, name="laptop")
    assert "/laptop/stores/" in model.uri
    assert exported(protected.admin.md, model) == ([b"from a laptop"], [])


def test_a_store_without_authentication_exports_every_address(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    (tmp_path / "note").write_bytes(SECRET)
    with shared_nodes(tmp_path, 1) as address, connect(address, timeout_s=60) as store:
        md = Metadata(store, prefix="teams/open/md/")
        assert exported(md, point_at(md, str(tmp_path / "note"))) == ([SECRET, b"own"], [])


@pytest.mark.parametrize("name", ["extra", ""])
def test_an_administrator_registers_no_foreign_file(neighbour, protected, name):
    admin = protected.admin
    register = partial(admin.call, "POST", "model-versions/create", name="net")
    run_id = admin.md.get(point_at(protected.writer.md, neighbour.uri).id).mlflow_id
    refused = register(source=f"runs:/{run_id}/{name}", run_id=run_id)
    assert (refused.status_code, "for this store" in refused.text) == (400, True)
    own_files = (protected.site.root / "stores").glob(f"{prefix_tag(protected.prefix)}*/**/weights")
    assert SECRET not in [path.read_bytes() for path in own_files]
    created = register(source=f"runs:/{run_id}/own.txt", run_id=run_id).raise_for_status().json()
    assert protected.reader.by_number(created["model_version"]["version"]) == {"own.txt": b"own"}


@pytest.mark.parametrize("sees_root", [False, True])
@pytest.mark.parametrize("scheme", ["", "local://", "simplecache::local://"])
def test_gc_follows_no_forged_registration_to_another_teams_files(protected, monkeypatch, scheme, sees_root):
    if sees_root:
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(protected.site.root))
    root, inner = protected.site.root, f"1/{os.urandom(16).hex()}/artifacts/weights"
    store = protected.path_of(protected.other).split("/")[1]
    own, foreign = root / "stores" / store, root / confined_directory("teams/other/md/")
    (foreign / inner).parent.mkdir(parents=True)
    (foreign / inner).write_bytes(SECRET)
    os.symlink(foreign, own / "link")
    uri = f"{scheme}{own}/link/{inner}"
    keys, path = Keys(protected.prefix), parse_path(uri)
    protected.writer.store.put(keys.registration(path), encode(Registration(uri, store, 0, indexed=True)))
    protected.writer.store.put(keys.release(path), encode(Release(uri, 0)))
    report = protected.admin.md.gc(grace_s=0)
    assert (foreign / inner).exists()
    assert list(report.files_left) in (["foreign"], ["unreachable"])  # the latter if a console has refused the link


def test_a_console_follows_no_link_into_another_teams_directory(neighbour, protected):
    root, foreign = ArtifactRoot(str(protected.site.root)), protected.path_of(neighbour).removeprefix("stores/")
    link = f"stores/{protected.path_of(protected.other).split('/')[1]}/link"
    os.symlink(protected.site.root / "stores", protected.site.root / link)
    for call, path in ((root.open, f"{foreign}/weights"), (root.delete, foreign.split("/")[0])):
        with pytest.raises(ContentError, match="another store"):
            call(f"{link}/{path}")
    root.delete(link)
    assert (protected.site.root / "stores" / foreign / "weights").read_bytes() == SECRET


def test_only_a_maintainer_records_an_adoption_and_never_of_another_team(neighbour, protected):
    own, foreign = prefix_tag(protected.prefix) + "0" * 16, protected.path_of(neighbour).split("/")[1]
    assert protected.writer.md.gc(adopt=own).adopted_once == {own: "only a maintainer may record it"}
    assert protected.admin.md.gc().adopted == []
    assert protected.maintainer.md.gc(adopt=own).adopted == protected.writer.md.gc().adopted == [own]
    with pytest.raises(Protected):
        protected.writer.md.gc(withdraw=own)
    (key,) = (item.key for item in protected.admin.store.range(f".synod-protected/{protected.prefix}adopted/"))
    protected.maintainer.store.put(key.replace(own.encode(), foreign.encode()), b"")
    assert protected.admin.md.gc(grace_s=0, unregistered=True).adopted == [own]
    assert (protected.site.root / protected.path_of(neighbour) / "weights").read_bytes() == SECRET


@pytest.mark.parametrize(
    ("secret", "target", "is_sent"),
    [("own", "other", False), ("colleague's", "other", False), ("server's", "other", True), ("own", "console", True)],
)
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"], ids=["recorded", "unrecorded"])
def test_an_export_sends_no_synod_token_to_another_server(protected, monkeypatch, secret, target, is_sent, *, host):
    pytest.importorskip("mlflow")
    token = {"own": protected.writer.token, "colleague's": protected.reader.token, "server's": "theirs"}[secret]
    monkeypatch.setenv("MLFLOW_TRACKING_URI", protected.url.replace("127.0.0.1", host))
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", token)
    for name, value in mlflow_export.CLIENT_DEFAULTS.items():
        monkeypatch.setenv(name, value)
    seen = []

    def export(*_, **__):
        seen.append(os.environ.get("MLFLOW_TRACKING_TOKEN"))
        return MagicMock(failed=[], added={}, there={})

    monkeypatch.setattr("synod.metadata.mlflow.exporter.job.export_to_mlflow", export)
    url = f"{protected.site.url}/t/another" if target == "console" else "http://127.0.0.1:1"
    output = protected.writer.run(f"md export mlflow {url}")
    assert (seen, "is not sent" in output) == ([token if is_sent else None], not is_sent)
