"""A download gives exactly its version, and leaves the user's files."""

import errno
import fcntl
import os
import shutil
import subprocess
import sys
import zipfile
from concurrent.futures import ThreadPoolExecutor

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem

import synod
from synod.datasets.content import Cache, NoData, WriteFailed, download, upload
from synod.datasets.content.reading.download_target import staging_directory
from synod.filestore.listing import list_files
from synod.filestore.sources import Source
from tests.support.file_names import contents, make
from tests.support.releases import RELEASE_0_10, environment_of, released_sources

pytestmark = pytest.mark.heavy

FIRST = {"config": b"1", "shards/1.bin": b"one", "old.bin": b"old", "becomes-directory": b"f", "same": b"s"}
SECOND = {"config": b"2", "shards": b"now a file", "becomes-directory/x": b"x", "same": b"s"}


@pytest.fixture
def version(tmp_path):
    def store(label, files, executable=()):
        origin = make(tmp_path / label, files)
        for name in executable:
            (origin / name).chmod(0o755)
        stored = upload(origin, f"memory://{tmp_path}")

        def fetch(target=None, **options):
            return download(stored.uri, stored.digest, stored.properties, target, label=label, **options)

        fetch.uri = stored.uri
        return fetch

    return store


def test_strays_in_the_cache_are_removed(version, tmp_path):
    fetch, mine = version("net@1", FIRST), make(tmp_path / "mine", {"notes": b"n"})
    path = make(fetch(), {"stray": b"", "deep/er/stray": b"", "config": b"9"})
    shutil.rmtree(path / "shards")
    (path / "shards").symlink_to(mine)
    assert (contents(fetch()), contents(mine)) == (FIRST, {"notes": b"n"})
    assert not (path / "deep").exists()


@pytest.mark.parametrize("receipt_in", ["cache", "attribute"])
def test_a_version_replaces_the_last_and_leaves_the_users_files(version, tmp_path, monkeypatch, receipt_in):
    first, second, mine = version("net@1", FIRST), version("net@2", SECOND), {"notes": b"n", "my/old.bin": b"old"}
    target = make(tmp_path / "out", mine)
    if receipt_in == "cache":
        monkeypatch.setattr(os, "setxattr", lambda *_: None, raising=False)
    else:
        try:
            os.setxattr(target, "user.probe", b"")
        except (OSError, AttributeError):
            pytest.skip("needs extended attributes")
    for number, (fetch, files) in enumerate([(first, FIRST), (first, FIRST), (second, SECOND), (first, FIRST)]):
        cache = Cache(tmp_path / f"cache-{number}") if receipt_in == "attribute" else None
        assert contents(fetch(target, cache=cache)) == files | mine


def test_files_that_the_user_wrote_or_edited_are_kept(version, tmp_path, caplog):
    target = make(tmp_path / "out", {"config": b"mine", "same": b"s"})
    make(version("net@1", FIRST)(target), {"old.bin": b"new"})
    version("tokenizer@1", {"vocabulary": b"v"})(target)
    kept = {"config.~1~": b"mine", "same": b"s", "old.bin": b"new", "vocabulary": b"v"}
    assert contents(version("net@2", {"other": b"o"})(target)) == kept | {"other": b"o"}
    assert "config.~1~" in caplog.text
    assert "earlier version: old.bin" in caplog.text


def test_a_checkpoint_of_another_name_is_replaced_if_it_is_overwritten(version, tmp_path):
    assert contents(version("step-2", SECOND)(version("step-1", FIRST)(tmp_path / "out"))) == SECOND


def test_a_failed_download_leaves_the_last_version_whole(version, tmp_path):
    target, second = version("net@1", FIRST)(tmp_path / "out"), version("net@2", SECOND)
    make(target, {"shards/mine": b"m"})
    with pytest.raises(WriteFailed, match="shards/mine is in the way"):
        second(target)
    (target / "shards/mine").unlink()
    MemoryFileSystem().rm_file(second.uri + "shards")
    with pytest.raises(NoData):
        second(target)
    assert contents(target) == FIRST


def test_the_staging_directory_of_a_dead_process_is_removed(version, tmp_path):
    with staging_directory(tmp_path / "out") as live:
        shutil.copytree(live, f"{live}-dead")
        assert {path.name for path in version("net@1", {"a": b""})(tmp_path / "out").iterdir()} == {"a", live.name}


def test_executable_bits_are_those_of_the_version(version, tmp_path):
    first, second = version("net@1", FIRST, executable=["config"]), version("net@2", FIRST, executable=["same"])

    def executables(root):
        return [name for name in FIRST if (root / name).stat().st_mode & 0o111]

    assert list(map(executables, [first(), second()])) == [["config"], ["same"]]
    assert [executables(fetch(tmp_path / "out")) for fetch in (first, second)] == [["config"], ["same"]]


@pytest.mark.parametrize("code", [errno.ENOSYS, errno.ENOLCK, None], ids=["no flock", "no lock daemon", "per host"])
def test_concurrent_downloads_need_no_flock(version, monkeypatch, code):
    def flock(_descriptor, operation):
        if code:
            raise OSError(code, os.strerror(code))
        if operation & fcntl.LOCK_NB:  # only the staging directories of the own host are probed
            raise BlockingIOError

    fetch = version("net@1", FIRST)
    monkeypatch.setattr(fcntl, "flock", flock)
    with ThreadPoolExecutor(4) as pool:
        paths = set(pool.map(lambda _: fetch(), range(4)))
    assert list(map(contents, paths)) == [FIRST]


def test_a_driver_that_caches_listings_sees_new_files(tmp_path, monkeypatch):
    find, listings = MemoryFileSystem.find, {}
    monkeypatch.setattr(
        MemoryFileSystem, "find", lambda *args, **options: listings.setdefault(0, find(*args, **options))
    )
    monkeypatch.setattr(MemoryFileSystem, "invalidate_cache", lambda *_: listings.clear())
    for names in (["a"], ["a", "b"]):
        MemoryFileSystem().pipe_file(f"{tmp_path}/{names[-1]}", b"")
        assert list_files(Source(f"memory://{tmp_path}"), hidden=True).names == names


def test_a_chain_is_read_only_at_the_start_of_a_uri(tmp_path):
    with zipfile.ZipFile(tmp_path / "data.zip", "w") as archive:
        archive.writestr("a.csv", "x")
    system, path = Source(f"zip://a.csv::file://{tmp_path}/data.zip").filesystem()
    try:
        assert system.cat_file(path) == b"x"
    finally:
        system.close()
        system.of.close()
    assert Source("memory://b/a::file:///c").filesystem() == (fsspec.filesystem("memory"), "/b/a::file:///c")
    assert Source("/data/http://host/a").path == "/data/http://host/a"


def test_an_edited_file_is_kept_when_a_download_replaces_it(version, tmp_path):
    target = make(version("net@1", {"config": b"1"})(tmp_path / "out"), {"config": b"edited"})
    assert contents(version("net@2", {"config": b"2"})(target)) == {"config": b"2", "config.~1~": b"edited"}


@pytest.mark.parametrize(
    ("shared", "kept"),
    [
        *((name, True) for name in ("README.md", "readme", "docs/README.zh-CN.md", "LICENSE", "Licence.txt")),
        *((name, True) for name in ("LICENSE-MIT", "COPYING", ".gitattributes", ".cache/hub/state")),
        *((name, False) for name in ("config.json", "license_plates.pt", "readme/model.bin")),
    ],
)
def test_a_shared_readme_licence_or_dotfile_does_not_replace_another_download(version, tmp_path, shared, kept):
    weights, target = version("weights@1", {"weights.bin": b"w", shared: b"1"}), tmp_path / "out"
    weights(target)
    tokenizer = {"vocabulary": b"v", shared: b"2"}
    assert contents(version("tokenizer@1", tokenizer)(target)) == tokenizer | ({"weights.bin": b"w"} if kept else {})
    if kept:  # each is still replaced by its own next version, and by nothing else
        assert contents(weights(target)) == {"vocabulary": b"v", "weights.bin": b"w", shared: b"1"}
        assert contents(version("weights@2", {"new.bin": b"n"})(target)) == {"vocabulary": b"v", "new.bin": b"n"}


PARTS = {"part-0": b"0", "part-1": b"1"}


@pytest.mark.parametrize("labels", [("d@1.0.0", "d@1.1.0"), ("d@draft-7", "d@2.0.0"), ("d@1.0.0", "d@draft-9")])
def test_every_kind_of_version_replaces_one_that_it_does_not_overwrite(version, tmp_path, labels):
    target = make(version(labels[0], PARTS | {"part-2": b"2", "edited": b"e"})(tmp_path / "out"), {"edited": b"mine"})
    version("other@1.0.0", {"other": b"o"})(target)
    assert contents(version(labels[1], PARTS)(target)) == PARTS | {"edited": b"mine", "other": b"o"}


PUBLISH_AND_DOWNLOAD = """
import sys, synod
with synod.connect(sys.argv[1]) as store:
    md = synod.Metadata(store)
    for directory in sys.argv[2:]:
        md.publish(md.draft("dataset", "orders", data=directory, copy=True, options={"format": "files"}))
synod.download("orders@1.0.0", target="out", endpoints=sys.argv[1])
"""


@pytest.mark.parametrize("release", [None, RELEASE_0_10], ids=["today", "0.10.0"])
def test_every_kind_of_reference_replaces_an_earlier_download(tmp_path, release):
    url, sources = f"file:{tmp_path}/store", release and released_sources(tmp_path / "release", release)
    versions = make(tmp_path / "first", PARTS | {"part-2": b"2"}), make(tmp_path / "second", PARTS)
    command = [sys.executable, "-c", PUBLISH_AND_DOWNLOAD, url, *versions]
    subprocess.run(command, cwd=tmp_path, env=environment_of(sources), check=True)
    with synod.connect(url) as store:
        second = synod.Metadata(store).resolve("orders@1.1.0")
    synod.set_alias("orders@current", second, endpoints=url)
    for ref in ("orders@1.1.0", "orders@latest", "orders@current", "orders", second, second.id, second.label):
        assert "part-2" in contents(tmp_path / "out")
        assert contents(synod.download(ref, target=tmp_path / "out", endpoints=url)) == PARTS, ref
        synod.download("orders@1.0.0", target=tmp_path / "out", endpoints=url)
