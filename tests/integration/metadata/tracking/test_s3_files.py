"""Multipart uploads to S3, against SeaweedFS on loopback. What any storage must do is in ``../storage``."""

import random
import tracemalloc
from contextlib import closing

import pytest

import synod
from synod.datasets.content import Changed, download, upload
from synod.metadata.tracking.artifacts.files import fetch_files
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.s3 import BUCKET, s3_client, s3_server
from tests.support.trainings import Workstation, stop_local_replica

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def s3_url(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as url:
        yield url


@pytest.fixture(autouse=True)
def s3(s3_url, tmp_path, monkeypatch):
    monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": s3_url})
    monkeypatch.setenv("FSSPEC_S3_ENDPOINT_URL", s3_url)
    monkeypatch.setenv("SYNOD_ARTIFACTS", f"s3://{BUCKET}/team")
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    with closing(s3_client(s3_url)) as client:
        yield client


@pytest.fixture
def driver():
    return pytest.importorskip("synod.filestore.s3")


def test_no_part_is_held_in_memory_however_large(s3, driver, tmp_path, monkeypatch):
    assert driver.part_size(5 << 40) * 10_000 >= 5 << 40
    monkeypatch.setattr(driver, "PARTS_MAX", 2)
    (path := tmp_path / "large").touch()
    upload(path, f"s3://{BUCKET}/large")  # creates the client
    path.write_bytes(bytes(96 << 20))
    tracemalloc.start()
    try:
        stored = upload(path, f"s3://{BUCKET}/large")
        assert tracemalloc.get_traced_memory()[1] < 32 << 20
    finally:
        tracemalloc.stop()
    assert s3.head_object(Bucket=BUCKET, Key=stored.uri.removeprefix(f"s3://{BUCKET}/"))["ETag"].endswith('-2"')


def test_a_part_that_the_driver_retries_is_sent_whole(driver, tmp_path, monkeypatch):
    read, failures = driver._FilePart.read, [TimeoutError()]

    def read_and_fail_once(part, size=-1):
        chunk = read(part, size)
        if failures:
            raise failures.pop()
        return chunk

    monkeypatch.setattr(driver._FilePart, "read", read_and_fail_once)
    # Several ranges for a block.
    monkeypatch.setattr("synod.filestore.chunker.TARGET_BYTES_MIN", 16 << 20)
    (path := tmp_path / "weights").write_bytes(random.Random(0).randbytes(20 << 20))
    stored = upload(path, f"s3://{BUCKET}/retried")
    assert not failures
    assert download(stored.uri, stored.digest, stored.properties).read_bytes() == path.read_bytes()


def test_a_file_that_shrinks_leaves_neither_an_object_nor_parts(s3, driver, tmp_path, monkeypatch):
    monkeypatch.setattr(driver, "REQUESTS_PER_TRANSFER", 1)
    (path := tmp_path / "weights").write_bytes(bytes(17 << 20))
    with pytest.raises(Changed):
        upload(path, f"s3://{BUCKET}/shrunk", progress=lambda done, _: done and path.write_bytes(b""))
    assert "Contents" not in s3.list_objects_v2(Bucket=BUCKET, Prefix="shrunk/")
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=BUCKET, Prefix="shrunk/")


KILLED_MIDWAY = """
import threading
from synod.filestore import s3

s3.REQUESTS_PER_TRANSFER = 1
returned, create_part = threading.Event(), s3._FilePart.__init__

def die_at_the_second_part(part, file, start, length):
    if start:
        returned.wait()
        os.kill(os.getpid(), signal.SIGKILL)
    create_part(part, file, start, length)

s3._FilePart.__init__ = die_at_the_second_part
with synod.start_run("t", key="job") as run:
    run.flush()
    for content in (b"a", b"b"):
        pathlib.Path("net.pt").write_bytes(content * (17 << 20))
        run.log_model("net.pt", "net", background=True)
    returned.set()
"""

REQUEUED_AND_NEVER_FINISHED = """
run = synod.start_run("t", key="job")
run.flush()
say(run.id)
pathlib.Path("net.pt").write_bytes(b"c" * (17 << 20))
run.log_model("net.pt", "net", background=True)
"""


def test_background_checkpoints_survive_a_kill_and_the_exit_of_the_interpreter(tmp_path):
    try:
        with closing(Workstation(tmp_path, f"local:{tmp_path}/store")) as host:
            assert (killed := host.start(KILLED_MIDWAY)).wait() == -9, killed.stderr
            with pytest.raises(synod.NotFound):
                host.md.resolve("net")
            (training := host.start(REQUEUED_AND_NEVER_FINISHED)).succeeds()
            assert host.md.get(int(training.read_line())).state == "COMPLETE"
            assert host.spooled() == [], training.stderr
            for number, content in enumerate((b"a", b"b", b"c"), 1):
                assert fetch_files(host.md.resolve(f"net@{number}"), None, None).read_bytes().count(content) == 17 << 20
    finally:
        stop_local_replica(tmp_path / "store")
