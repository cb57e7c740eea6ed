"""Files and directories uploaded with digests, and downloaded through the cache."""

import os
import random
import subprocess
import sys

import pytest

from synod.datasets.content import (
    AccessDenied,
    Changed,
    ContentError,
    DataWarning,
    NoData,
    Unavailable,
    UnsafeName,
    WriteFailed,
    download,
    upload,
)
from synod.datasets.content.manifest import MANIFEST
from synod.filestore import sources
from synod.filestore.sources import local_path
from tests.support.file_names import contents, make

pytestmark = pytest.mark.heavy

FILES = {"weights.bin": random.Random(0).randbytes(2_500_000), "sub/ü 1%#?.txt": b"x", ".hidden": b"h", "empty": b""}


def fetch(stored, *arguments, **options):
    return download(stored.uri, stored.digest, stored.properties, *arguments, **options)


@pytest.fixture(params=["local", "memory"])
def location(request, tmp_path):
    return tmp_path / "st%20ore" if request.param == "local" else f"memory://{tmp_path.name}"


@pytest.mark.parametrize("inline_bytes_max", [0, 10_000])
def test_a_directory_and_a_file_round_trip_with_progress(tmp_path, location, inline_bytes_max):
    origin, up, down = make(tmp_path / "model", FILES), [], []
    stored = upload(origin, location, progress=lambda *seen: up.append(seen), inline_bytes_max=inline_bytes_max)
    assert ("external" in stored.properties[MANIFEST]) == (inline_bytes_max == 0)
    assert upload(origin, location, inline_bytes_max=inline_bytes_max) == stored
    assert contents(fetch(stored, progress=lambda *seen: down.append(seen))) == FILES
    for seen in (up, down):
        assert seen == sorted(seen)
        assert seen[-1] == (stored.size, stored.size) == (2_500_002, 2_500_002)
    one = upload(origin / "weights.bin", location, name="best/ü#1.pt", inline_bytes_max=inline_bytes_max)
    assert fetch(one, tmp_path / "out") == tmp_path / "out" / "ü#1.pt"
    assert contents(tmp_path / "out") == {"ü#1.pt": FILES["weights.bin"]}


def test_damage_is_refused_on_download_and_repaired_by_another_upload(tmp_path):
    origin = make(tmp_path / "model", FILES) / "weights.bin"
    stored = upload(origin, tmp_path / "store")
    fetch(stored).write_bytes(bytes(stored.size))
    assert fetch(stored).read_bytes() == FILES["weights.bin"]
    local_path(stored.uri).write_bytes(FILES["weights.bin"][:-1] + b"?")
    with pytest.raises(Changed):
        fetch(stored, tmp_path / "out")
    assert contents(tmp_path / "out") == {}
    assert fetch(upload(origin, tmp_path / "store"), tmp_path / "out").read_bytes() == FILES["weights.bin"]


def test_a_file_that_changes_during_the_upload_is_not_stored(tmp_path, location):
    path = make(tmp_path, {"a.bin": b"first"}) / "a.bin"
    with pytest.raises(Changed, match="while it was copied"):
        upload(path, location, progress=lambda *_: path.write_bytes(b"other"))


@pytest.mark.parametrize("name", ["../x", "/etc/x", "a/../../x", "", "a//b", "a\0"])
def test_names_cannot_leave_their_directory(tmp_path, name):
    origin = make(tmp_path / "model", {"a": b"1"})
    with pytest.raises(UnsafeName):
        upload(origin, tmp_path / "store", name=name)
    for stored in (upload(origin, tmp_path / "store"), upload(origin / "a", tmp_path / "store")):
        stored.properties[MANIFEST]["files"][0]["name"] = name
        with pytest.raises(UnsafeName):
            fetch(stored, tmp_path / "out")


def test_a_link_in_the_target_is_not_followed_out_of_it(tmp_path):
    stored = upload(make(tmp_path / "model", {"sub/a": b"1"}), tmp_path / "store")
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "sub").symlink_to(tmp_path)
    with pytest.raises(UnsafeName):
        fetch(stored, tmp_path / "out")


def test_links_are_followed_broken_ones_reported_and_cycles_refused(tmp_path):
    origin = make(tmp_path / "model", {"a": b"1"})
    (origin / "linked").symlink_to(make(tmp_path / "other", {"b": b"2"}))
    (origin / "gone").symlink_to(tmp_path / "nothing")
    os.mkfifo(origin / "pipe")
    with pytest.warns(DataWarning, match="left out: (gone|pipe)") as caught:
        assert contents(fetch(upload(origin, tmp_path / "store"))) == {"a": b"1", "linked/b": b"2"}
    assert len(caught) == 2
    for target in (origin, tmp_path, tmp_path / "other" / "back"):
        (tmp_path / "other" / "back").symlink_to(target)
        with pytest.raises(ContentError, match="cycle"):
            upload(origin, tmp_path / "store")
        (tmp_path / "other" / "back").unlink()


def test_an_unwritable_location_is_reported(tmp_path):
    make(tmp_path, {"a": b"1", "taken": b""})
    with pytest.raises(WriteFailed, match="taken"):
        upload(tmp_path / "a", tmp_path / "taken")
    with pytest.raises(NoData):
        upload(tmp_path / "nothing", tmp_path / "store")


def test_missing_directories_are_made_but_never_a_bucket(tmp_path, monkeypatch):
    from fsspec.implementations.memory import MemoryFileSystem

    put_file = MemoryFileSystem.put_file

    def put_into_existing(system, local, path, **options):
        system.info(path.rpartition("/")[0])
        put_file(system, local, path, **options)

    monkeypatch.setattr(MemoryFileSystem, "put_file", put_into_existing)
    path, location = make(tmp_path, {"a": b"1"}) / "a", f"memory://{tmp_path.name}/deep"
    with pytest.raises(WriteFailed, match="does not exist"):
        upload(path, location)
    MemoryFileSystem().mkdir(f"/{tmp_path.name}")
    assert fetch(upload(path, location)).read_bytes() == b"1"


def test_local_transfers_need_no_extra(tmp_path):
    program = """
import sys
sys.modules.update(dict.fromkeys(["numpy", "pandas", "pyarrow", "fsspec"]))
from synod.datasets.content import download, upload
stored = upload(sys.argv[1], sys.argv[2])
download(stored.uri, stored.digest, stored.properties, sys.argv[3])
"""
    paths = make(tmp_path / "model", FILES), tmp_path / "store", tmp_path / "out"
    subprocess.run([sys.executable, "-c", program, *paths], check=True)
    assert contents(tmp_path / "out") == FILES


def test_a_large_manifest_is_stored_externally_and_verified(md, tmp_path):
    root = make(tmp_path / "images", {f"{n % 3}/{n}.png": b"%d" % n for n in range(1600)})
    version = md.publish(md.draft("dataset", "images", data=root, copy=False))
    assert len(str(version.custom)) < 1000
    assert md.draft("dataset", "images", data=root).digest == version.digest
    data = md.open("images")
    assert (len(data.files), data.open("2/1199.png").read()) == (1600, b"1199")
    (manifest,) = root.glob(".synod-manifest-*")
    manifest.write_bytes(manifest.read_bytes()[::-1])
    with pytest.raises(Changed):
        md.open("images").open("2/1199.png")


@pytest.fixture
def served(web, monkeypatch):
    monkeypatch.setattr(sources, "BACKOFF_INITIAL_S", 0.001)
    make(web.root, FILES)
    return web.url("weights.bin")


@pytest.mark.parametrize("failures", [[503] * 4, [429, 500, 502], ["cut", "cut"]])
def test_transient_failures_are_retried(md, web, served, tmp_path, monkeypatch, *, failures):
    web.failures += failures
    version = md.draft("dataset", "d", data=served)
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "empty"))
    web.failures += failures
    assert md.open(version).open().read() == FILES["weights.bin"]
    assert not web.failures


def test_only_one_layer_retries_and_no_log_has_the_signature_of_a_url(web, served, caplog):
    source = sources.Source(f"{served}?signature=secret")
    system, path = source.filesystem()
    web.failures += [503] * 1000
    with pytest.raises(Unavailable):
        source.retry(lambda: system.cat_file(path))
    assert 1000 - len(web.failures) == sources.ATTEMPTS
    assert "secret" not in caplog.text


@pytest.mark.parametrize(
    ("status", "error", "message"),
    [(403, AccessDenied, "denied"), (401, AccessDenied, "denied"), (503, Unavailable, "503"), (404, NoData, "no file")],
)
def test_a_persistent_failure_raises_a_specific_error(md, web, served, *, status, error, message):
    version = md.draft("dataset", "d", data=web.root / "weights.bin", uri=served)
    web.failures += [status] * 1000
    with pytest.raises(error, match=message):
        md.draft("dataset", "d", data=served)
    with pytest.raises(error, match=message):
        md.open(version).open().read()
