"""The S3 driver against a mock that is silent, has no route, has lost its bucket, or is in another region."""

import http.client
from contextlib import closing
from itertools import accumulate, pairwise
from unittest.mock import Mock

import pytest

from synod.filestore import remote, sources
from synod.filestore.errors import NoBucket, NoData, Unavailable, WriteFailed
from synod.filestore.sources import Source
from tests.support.object_stores import ObjectServer, S3Bucket
from tests.support.s3 import BUCKET

FILE = Source(f"s3://{BUCKET}/team/file")
READS = (remote.stat, remote.find_files, remote.list_directory, remote.remove_file, lambda file: file.read(0, 1, 1))


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(sources, "ATTEMPTS", 2)
    monkeypatch.setattr(sources, "BACKOFF_INITIAL_S", 0.001)
    with closing(ObjectServer(S3Bucket())) as server:
        S3Bucket.configure(monkeypatch, server.url)
        yield server


@pytest.mark.parametrize("size", [0, 100, 9 << 20])
def test_an_upload_to_a_silent_server_times_out(server, monkeypatch, tmp_path, size):
    S3Bucket.configure(monkeypatch, server.url, read_timeout=0.1)
    server.ignore = lambda request: request.method == "PUT"
    (path := tmp_path / "file").write_bytes(bytes(size))
    with pytest.raises(Unavailable):
        remote.put_file(FILE, str(path))


@pytest.mark.parametrize("call", READS)
def test_neither_a_gateway_nor_a_missing_bucket_says_that_a_file_is_absent(server, call):
    server.refuse = lambda _request: 404
    with pytest.raises(Unavailable):
        call(FILE)
    server.refuse, server.service.exists = lambda _request: None, False
    with pytest.raises(NoBucket, match=BUCKET):
        call(FILE)
    with pytest.raises(WriteFailed, match="create it first"):
        remote.write_bytes(FILE, b"content")


def test_a_bare_404_for_head_is_checked_with_get(server):
    server.refuse = lambda request: request.method == "HEAD" and 404
    with pytest.raises(NoData):
        remote.stat(FILE)
    server.service.put("team/file", b"content")
    with pytest.raises(Unavailable):
        remote.stat(FILE)


def test_urls_are_presigned_for_the_region_of_the_bucket(server):
    server.service.region = "eu-west-1"
    transfers = pytest.importorskip("synod.console.artifacts.s3").S3Transfers(Source(f"s3://{BUCKET}/team"))
    upload, (url,) = transfers.begin_presigned("file", 1)
    with closing(http.client.HTTPConnection(server.url.removeprefix("http://"))) as connection:
        connection.request("PUT", url.removeprefix(server.url), b"content")
        (response := connection.getresponse()).read()
        transfers.complete("file", upload, [response.getheader("ETag", "")])
        connection.request("GET", transfers.download_url("file", "inline").removeprefix(server.url))
        assert connection.getresponse().read() == b"content"


@pytest.mark.usefixtures("server")
@pytest.mark.parametrize(
    ("size_mib", "parts_mib"), [(600, [16] * 37 + [8]), (170_000, [17] * 10_000)], ids=["600 MiB", "the most parts"]
)
def test_a_file_is_copied_in_parts_of_16_mib_unless_they_would_be_too_many(monkeypatch, size_mib, parts_mib):
    """A busy server does not copy larger parts within the read timeout."""
    s3 = pytest.importorskip("synod.console.artifacts.s3")
    transfers, size = s3.S3Transfers(Source(f"s3://{BUCKET}/team")), size_mib << 20
    call = Mock(return_value={"UploadId": "1", "CopyPartResult": {"ETag": "1"}, "ContentLength": size})
    monkeypatch.setattr(transfers, "_call", call)
    transfers.copy(s3.StoredObject("staged", size, ""), "file")
    parts = [each.kwargs for each in call.call_args_list if each.args == ("upload_part_copy",)]
    ends = list(accumulate(each << 20 for each in parts_mib))
    expected = {number: f"bytes={start}-{end - 1}" for number, (start, end) in enumerate(pairwise([0, *ends]), 1)}
    assert {part["PartNumber"]: part["CopySourceRange"] for part in parts} == expected
