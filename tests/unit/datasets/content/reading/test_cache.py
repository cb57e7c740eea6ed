"""Remote reads through the block cache: deduplication, verification, eviction and crash safety."""

import os
import pickle
import random
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from synod.datasets.content import Cache, Changed, ContentError, NoData, Unchecked

pytestmark = pytest.mark.heavy

CONTENT = random.Random(0).randbytes(7_000_000)

READ = """
import hashlib, pickle, sys
with open(sys.argv[1], "rb") as file:
    data = pickle.load(file)
print(hashlib.sha256(data.open().read()).hexdigest())
"""


@pytest.fixture
def version(md, web):
    return publish(md, web, "net.bin", CONTENT)


def publish(md, web, name, content):
    path = web.root / name
    path.write_bytes(content)
    artifact = md.publish(md.draft("dataset", name.partition(".")[0], data=path, uri=web.url(name)))
    web.sent.clear()
    return artifact


def test_a_version_is_fetched_once(md, web, version):
    assert md.open("net@1.0.0").open().read() == CONTENT
    assert web.bytes_sent == len(CONTENT)
    web.sent.clear()
    assert md.open("net@latest").open().read() == CONTENT
    assert web.sent == []


def test_a_part_is_read_without_the_rest(md, web, version):
    with md.open(version).open() as file:
        file.seek(-1000, os.SEEK_END)
        assert file.read() == CONTENT[-1000:]
    assert web.bytes_sent < len(CONTENT) / 2


def test_a_sequential_read_prefetches_later_blocks(md, web, version):
    with md.open(version).open() as file:
        assert file.read(10) == CONTENT[:10]
        for _ in range(3000):
            if web.bytes_sent == len(CONTENT):
                break
            time.sleep(0.01)
        assert web.bytes_sent == len(CONTENT)


def test_concurrent_readers_fetch_each_block_once(md, web, version):
    datas = [md.open(version, cache=Cache()) for _ in range(2)]
    together = threading.Barrier(2)

    def read(data):
        together.wait()
        return data.open().read()

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(read, datas)) == [CONTENT, CONTENT]
    assert len(set(web.sent)) == len(web.sent) > 1
    assert web.bytes_sent == len(CONTENT)


def test_versions_share_the_blocks_that_they_have_in_common(md, web, version):
    md.open(version).open().read()
    newer = publish(md, web, "newer.bin", CONTENT[:3_000_000] + b"one more row" + CONTENT[3_000_000:])
    web.sent.clear()
    assert len(md.open(newer).open().read()) == len(CONTENT) + 12
    assert 0 < web.bytes_sent <= 4 << 20


def test_a_modified_remote_file_is_rejected(md, web, version):
    other = bytearray(CONTENT)
    other[-1] ^= 1
    (web.root / "net.bin").write_bytes(other)
    with pytest.raises(Changed, match=r"net@1\.0\.0"):
        md.open(version).open().read()


def test_a_modified_local_file_is_rejected(md, tmp_path):
    path = tmp_path / "notes.txt"
    path.write_text("as it was")
    version = md.publish(md.draft("dataset", "notes", data=path, copy=False))
    assert md.open(version).open().read() == b"as it was"
    path.write_text("as it is!")
    with pytest.raises(Changed):
        md.open(version).open().read()


def cached_blocks(root):
    return [path for path in (root / "cache" / "blocks").glob("*/*") if not path.suffix]


def test_a_killed_reader_leaves_a_consistent_cache(md, web, version, tmp_path):
    stored = tmp_path / "data.pickle"
    stored.write_bytes(pickle.dumps(md.open(version)))
    web.hold = threading.Semaphore(2)
    reader = subprocess.Popen([sys.executable, "-c", READ, str(stored)])
    while not cached_blocks(tmp_path) and reader.poll() is None:
        time.sleep(0.01)
    reader.send_signal(signal.SIGKILL)
    reader.wait()
    web.hold.release(100)
    kept = sum(path.stat().st_size for path in cached_blocks(tmp_path))
    assert 0 < kept < len(CONTENT)
    web.sent.clear()
    assert md.open(version).open().read() == CONTENT
    # Requests of the killed process may still be served, so count each range once.
    assert sum(end - start for start, end in set(web.sent)) == len(CONTENT) - kept


def test_a_damaged_block_is_fetched_again(md, web, version, tmp_path, caplog):
    md.open(version).open().read()
    damaged = next((tmp_path / "cache" / "blocks").glob("*/*"))
    damaged.write_bytes(damaged.read_bytes()[:-1])
    web.sent.clear()
    assert md.open(version).open().read() == CONTENT
    assert len(web.sent) == 1
    assert "damaged" in caplog.text


def test_a_file_larger_than_the_cache_is_read_within_the_size_limit(md, web, version, tmp_path):
    cache = Cache(tmp_path / "small", bytes_max=4 << 20)
    assert md.open(version, cache=cache).open().read() == CONTENT
    assert 0 < sum(path.stat().st_size for path in (tmp_path / "small" / "blocks").glob("*/*")) <= 4 << 20


def test_a_server_without_ranges_sends_the_file_once_from_its_beginning(md, web, version):
    web.ranges = False
    assert md.open(version).open().read() == CONTENT
    assert web.sent.count((0, len(CONTENT))) >= 1
    web.sent.clear()
    assert md.open(version).open().read() == CONTENT
    assert web.sent == []


def test_a_forked_child_can_continue_reading(md, version):
    file = md.open(version).open()
    assert file.read(10) == CONTENT[:10]
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        os.write(writing, b"same" if file.read(3_000_000) == CONTENT[10:3_000_010] else b"other")
        os._exit(0)
    os.waitpid(child, 0)
    assert os.read(reading, 10) == b"same"


def test_a_version_without_a_manifest_is_verified_by_its_file_digest(md, web):
    import hashlib

    (web.root / "old.bin").write_bytes(CONTENT)
    for algorithm in ("sha256", "md5"):
        digest = f"{algorithm}:{hashlib.new(algorithm, CONTENT).hexdigest()}"
        version = md.publish(md.draft("dataset", algorithm, uri=web.url("old.bin"), digest=digest))
        assert md.open(version).open().read() == CONTENT
    assert web.bytes_sent == 2 * len(CONTENT)
    wrong = md.publish(md.draft("dataset", "wrong", uri=web.url("old.bin"), digest="sha256:" + 64 * "0"))
    with pytest.raises(Changed):
        md.open(wrong).open()


@pytest.mark.parametrize(
    ("given", "error", "message"),
    [
        ({}, NoData, "names no data"),
        ({"uri": "file:///nowhere/x"}, Unchecked, "names no digest"),
        ({"uri": "file:///nowhere/x", "digest": "sha256:" + 64 * "0"}, NoData, "there is no file"),
        ({"uri": "file:///nowhere/x", "digest": "what?"}, ContentError, "hexadecimal"),
        ({"uri": "file:///nowhere/", "digest": "sha256:" + 64 * "0"}, NoData, "directory"),
    ],
)
def test_an_unreadable_version_reports_the_cause(md, given, error, message):
    version = md.publish(md.draft("dataset", "poor", **given))
    with pytest.raises(error, match=message):
        md.open(version).open()


def test_an_unusable_cache_directory_names_the_environment_variable(md, tmp_path, monkeypatch):
    (tmp_path / "taken").write_text("a file")
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "taken"))
    with pytest.raises(ContentError, match="SYNOD_DATA_CACHE"):
        md.open(md.draft("dataset", "d"))
