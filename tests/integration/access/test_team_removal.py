"""`synod team remove` and `synod team usage`."""

import itertools
from functools import partialmethod
from pathlib import Path

import pytest

from replica.access.teams import protected_keys, team_prefix
from replica.client import AsyncStore, PermissionDenied, Unauthenticated, Unavailable
from replica.client.errors import Compacted
from replica.kv.operations import DeleteRange
from synod.metadata import Metadata, WrongLayout
from synod.metadata.maintenance.teams import usage
from synod.metadata.storage.file_paths import confined_directory, pinned_directory, prefix_tag
from tests.support.mlflow_routes import API, NATIVE
from tests.support.s3 import BUCKET, s3_client, s3_server
from tests.support.team_site import team_site
from tests.unit.metadata.transfer.backup.support import files_in, train

VISION = team_prefix("vision")


@pytest.fixture
def site(tmp_path, monkeypatch):
    with team_site(tmp_path, monkeypatch) as made:
        made.serve(tmp_path / "root")
        yield made


def write(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    return path


def state(site):
    keys = {item.key: item.value for item in site.admin.range("") if not item.key.startswith(b".synod-removed")}
    return keys, files_in(site.root / "stores"), site.admin.auth.describe().roles


@pytest.mark.heavy
def test_only_the_teams_own_keys_and_files_are_counted_and_deleted(site, tmp_path):
    site.upload("vision-2", "theirs")
    theirs, outside = next(site.root.rglob("theirs")), write(tmp_path / "outside/file", "outside")
    ann = site.member("vision", "ann")
    md = site.metadata("vision", ann)
    site.upload("vision", "ours", ann)
    md.store.put("teams/vision/plain", "12")
    md.define_type("Data")
    for path in (theirs, outside):
        md.put_artifact("Data", uri=str(path))
    (site.root / confined_directory(VISION) / "link").symlink_to(theirs.parent)
    (site.root / f"stores/{prefix_tag(VISION)}link").symlink_to(outside.parent)
    write(site.root / pinned_directory(VISION) / "digest/weights", "pinned")
    assert site.report("team usage", token=ann) == site.report("team usage")[:1]
    site.admin.put(protected_keys(VISION) + "other", "")

    ours, other = site.report("team usage")
    assert [ours[each] for each in ("plain_keys", "plain_bytes", "files", "file_bytes", "pinned_bytes")] == [
        1,
        20,
        2,
        10,
        6,
    ]
    assert (ours["metadata_keys"], other["file_bytes"]) == (site.admin.count(VISION) + 1, 6)
    assert site.run("team usage").stdout.splitlines()[1].startswith("vision ")

    before = state(site)
    assert "delete 2 files" in site.run("team remove vision --dry-run").stdout
    for line, status, token in [
        ("vision", 2, None),
        ("'' --yes", 2, None),
        ("vis --yes", 3, None),
        ("vision --yes", 5, ann),
    ]:
        site.run(f"team remove {line}", status, token)
    for token, status in [("", 401), (ann, 403), (site.token, 400)]:
        assert site.request("DELETE", f"{NATIVE}team?team=vision", token).status_code == status
    assert [site.request("GET", f"{NATIVE}team?team=vision-2", token).status_code for token in ("", ann)] == [401, 403]
    assert state(site) == before

    site.run("team remove vision --yes")
    keys, files, roles = state(site)
    assert keys == {key: value for key, value in before[0].items() if b"teams/vision/" not in key}
    assert (list(files), outside.exists(), len(list(site.root.glob("stores/*")))) == ([theirs], True, 1)
    assert {role.name.rpartition("-")[0] for role in roles} - {""} == {"vision-2"}
    assert site.report("team usage") == [other]


@pytest.mark.heavy
def test_the_files_of_another_clusters_team_of_that_name_are_deleted_only_on_request(site, tmp_path, monkeypatch):
    train(site.metadata("vision"), "ours")
    site.upload("vision", "ours")
    assert site.report("team remove vision --dry-run").get("unknown", []) == []
    (tmp_path / "staging").mkdir()
    with monkeypatch.context() as patch, team_site(tmp_path / "staging", patch) as staging:
        staging.serve(site.root)
        site.upload("vision-2", "only through MLflow")
        before = state(staging)
        for arguments in ("vision", "vision-2", f"vision --artifacts {site.root}"):
            assert "--include-unknown" in staging.run(f"team remove {arguments} --yes", 1).stderr
        assert state(staging) == before
        staging.run("team remove vision --yes --include-unknown")
    assert [path.name for path in files_in(site.root / "stores")] == ["only through MLflow"]


@pytest.mark.heavy
def test_a_removal_names_the_further_stores_whose_files_it_leaves(site):
    assert "leave the files" not in site.run("team remove vision --dry-run").stdout
    Metadata(site.admin, prefix="teams/vision/scratch/").define_type("Data")
    site.metadata("vision").define_type("Data")
    assert site.report("team remove vision --dry-run")["other_stores"] == ["teams/vision/scratch/"]
    assert "leave the files of the stores teams/vision/scratch/" in site.run("team remove vision --yes").stdout


@pytest.mark.heavy
def test_the_administrators_own_root_is_not_the_teams(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "other"))
    theirs = write(tmp_path / "other" / pinned_directory(VISION) / "digest/weights", "another cluster's")
    site.run("team remove vision --yes")
    assert theirs.exists()


@pytest.mark.heavy
def test_the_confirmation_is_the_teams_name(site, monkeypatch):
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    for answer, status, teams in [("y", 1, 2), ("vision", 0, 1)]:
        site.run("team remove vision", status, input=answer)
        assert len(site.report("team list")) == teams


@pytest.mark.heavy
def test_a_new_team_of_the_same_name_reads_nothing_old(site, tmp_path):
    def run_names(token):
        runs = site.call("vision", "POST runs/search", token, experiment_ids=["0"], order_by=["attributes.run_name"])
        return [run["info"]["run_name"] for run in runs.get("runs", [])]

    def show_data(label):
        md = site.metadata("vision")
        version = md.publish(md.draft("dataset", "t", data={"label": [label]}))
        assert f"<td>{label}</td>" in site.request("GET", f"/t/vision/artifacts/{version.id}/data").text

    ann, old = site.member("vision", "ann"), site.metadata("vision")
    train(old, "classified")
    weights = site.upload("vision", "classified")
    assert "classified" in run_names(site.token) == run_names(ann)
    show_data("classified")
    cached = write(tmp_path / "cache/teams/vision/notes/old", "classified")
    then = site.admin.put("teams/vision/plain", "classified").revision

    revision = site.report("team remove vision --yes")["revision"]
    assert site.request("GET", "/t/vision/runs").status_code == 404
    assert f"synod compact {revision}" in site.run("team add vision", 5).stderr
    site.run(f"compact {revision}")
    write(site.root / confined_directory(VISION) / "late", "an upload that ended after the removal")
    assert "has files" in site.run("team add vision", 5).stderr
    site.run("team remove vision --yes --compact --include-unknown")
    site.run("team add vision")

    bob = site.member("vision", "bob")
    assert (run_names(bob), site.request("GET", weights, bob).status_code) == ([], 404)
    assert site.request("GET", weights, ann).status_code == 403
    with pytest.raises(Compacted):
        site.connect(bob).get("teams/vision/plain", revision=then)
    for stale_call in (old.revision, lambda: old.define_type("Data")):
        with pytest.raises(WrongLayout, match="was removed"):
            stale_call()
    site.upload("vision", "by bob", bob)
    site.run("team add-member vision ann")
    for token in (ann, site.token):  # MLflow's client repeats a call that meets the connection of the old team
        site.request("POST", f"/t/vision{API}experiments/search", token, json={"max_results": 1})
        site.upload("vision", "new", token)
    assert run_names(ann) == run_names(site.token) == ["by bob", "new", "new"]
    show_data("new")
    assert not cached.exists()
    site.run(f"md check --prefix {VISION}")


def test_old_tokens_and_roles_do_not_reach_a_new_team(site):
    auth = site.admin.auth
    only = auth.create_token("only", "write", prefixes=[VISION])
    both = auth.create_token("both", "write", prefixes=["teams/vision/", "app/"])
    auth.create_token("wide", "read", prefixes=["teams/"])
    auth.add_role("serving")
    for keys in ({"prefix": VISION}, {"key": "teams/vision/plain"}, {"prefix": "app/"}):
        auth.grant_permission("serving", "read", **keys)
    assert site.report("team remove vision --yes")["remaining_access"] == ["token wide"]
    for token, error in [(only, Unauthenticated), (both, PermissionDenied)]:
        with pytest.raises(error):
            site.connect(token).get(f"{VISION}layout")
    site.connect(both).put("app/key", "")
    (serving,) = (role for role in auth.describe().roles if role.name == "serving")
    assert [each.key for each in serving.permissions] == [b"app/"]


@pytest.mark.heavy
def test_a_removal_that_is_interrupted_at_any_write_is_finished_by_another(site, monkeypatch):
    monkeypatch.setattr(usage, "PAGE_KEYS", 3)
    budget, deleted = [-1], []

    def failing(store, method, *arguments, **options):
        budget[0] -= 1
        if budget[0] == 0:
            raise Unavailable("no quorum")
        future = method(store, *arguments, **options)
        if isinstance(arguments[0], DeleteRange):
            deleted.append(future)
        return future

    site.run("team remove vision --yes --compact")
    empty = state(site)
    for name in ("put", "delete", "execute"):
        monkeypatch.setattr(AsyncStore, name, partialmethod(failing, getattr(AsyncStore, name)))
    for writes in itertools.count(2):
        site.run("team add vision")
        write(site.root / pinned_directory(VISION) / "file", "")
        for number in range(6):
            site.admin.put(f"teams/vision/{number}", "")
        budget[0] = writes
        assert "repeat this command" in site.run("team remove vision --yes --compact", 1).stderr
        if "synod compact" in site.run("team add vision", 5).stderr:
            break  # that was the last write
        assert "partly removed" in site.run("team usage").stderr
        site.run("team remove vision --yes --compact")
        assert state(site) == empty
    assert (writes > 7, max(each.result().count for each in deleted)) == (True, 3)


@pytest.mark.heavy
def test_nothing_is_removed_unless_the_files_are_reached(site):
    site.upload("vision", "ours")
    site.console.close()
    before = state(site)
    for option in ("", "--artifacts unmounted"):
        assert "Nothing was changed" in site.run(f"team remove vision --yes {option}", 1).stderr
    assert [each["files"] for each in site.report("team usage", status=1)] == [None, None]
    assert state(site) == before
    site.run(f"team remove vision --yes --artifacts {site.root}")
    assert not files_in(site.root / "stores")


@pytest.mark.peers
def test_a_bucket_is_cleared_through_the_console_or_directly(tmp_path, monkeypatch):
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as url, team_site(tmp_path, monkeypatch) as site:
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url})
        site.serve(f"s3://{BUCKET}/root")
        bucket = s3_client(url)
        site.stack.callback(bucket.close)
        assert [each["files"] for each in site.report("team usage")] == [0, 0]
        site.upload("vision", "ours")
        site.upload("vision-2", "theirs")
        bucket.put_object(Bucket=BUCKET, Key=f"root/{pinned_directory(VISION)}a*[1]", Body=b"pinned")
        assert [each["file_bytes"] for each in site.report("team usage")] == [10, 6]
        for arguments, left in [("vision", ["theirs"]), (f"vision-2 --artifacts {site.root}", [])]:
            site.run(f"team remove {arguments} --yes")
            assert [
                Path(each["Key"]).name for each in bucket.list_objects_v2(Bucket=BUCKET).get("Contents", [])
            ] == left
