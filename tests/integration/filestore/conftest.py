"""The kinds of storage that the contract covers. Each test gets a location of its own."""

import asyncio
import uuid
from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.support.file_names import contents, make
from tests.support.object_stores import AzureBlobs, GoogleStorage, ObjectServer, S3Proxy
from tests.support.s3 import BUCKET, s3_client, s3_server


class Storage:
    """A location, and access to it that bypasses the code under test.

    ``files`` returns the size of each file below ``url`` by relative name, and ``put`` writes files.
    """

    def __init__(self, url, files, put, *, server=None, multipart_bytes=9 << 20):
        self.url, self.files, self.put = url, files, put
        self.server, self.multipart_bytes = server, multipart_bytes


@pytest.fixture
def storage(request, tmp_path, monkeypatch):
    found = request.getfixturevalue(request.param)
    monkeypatch.setenv("SYNOD_ARTIFACTS", found.url)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr("synod.filestore.sources.BACKOFF_INITIAL_S", 0.001)
    yield found
    if found.server is not None:
        found.server.refuse = lambda _request: None


@pytest.fixture
def directory(tmp_path):
    (root := tmp_path / "root").mkdir()
    return Storage(str(root), lambda: _sizes(contents(root)), lambda files: make(root, files))


@pytest.fixture
def memory():
    system, top = pytest.importorskip("fsspec").filesystem("memory"), f"/{uuid.uuid4().hex}"

    def files():
        return {name[len(top) + 1 :]: info["size"] for name, info in system.find(top, detail=True).items()}

    def put(files):
        for name, content in files.items():
            system.pipe_file(f"{top}/{name}", content)

    yield Storage(f"memory:/{top}", files, put)
    for name in files():
        system.rm_file(f"{top}/{name}")


@pytest.fixture(scope="module")
def s3_servers(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as url, closing(ObjectServer(S3Proxy(url))) as proxy:
        yield url, proxy


@pytest.fixture
def s3(s3_servers, monkeypatch):
    (url, proxy), top = s3_servers, uuid.uuid4().hex
    _configure(monkeypatch, "s3", endpoint_url=proxy.url, config_kwargs={"retries": {"max_attempts": 0}, "proxies": {}})

    def files():
        pages = client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{top}/")
        return {item["Key"][len(top) + 1 :]: item["Size"] for page in pages for item in page.get("Contents", ())}

    def put(files):
        for name, content in files.items():
            client.put_object(Bucket=BUCKET, Key=f"{top}/{name}", Body=content)

    with closing(s3_client(url)) as client:
        yield Storage(f"s3://{BUCKET}/{top}", files, put, server=proxy, multipart_bytes=17 << 20)


@pytest.fixture
def azure(monkeypatch):
    pytest.importorskip("adlfs", reason="run `make peers`")
    monkeypatch.setattr("azure.storage.blob._shared.policies_async.ExponentialRetry.get_backoff_time", lambda *_: 0)
    with closing(ObjectServer(AzureBlobs())) as server:
        _configure(monkeypatch, "az", connection_string=AzureBlobs.connection_string(server.url))
        yield _mocked("az", server, multipart_bytes=65 << 20)


@pytest.fixture
def google(monkeypatch):
    pytest.importorskip("gcsfs", reason="run `make peers`")
    monkeypatch.setattr("gcsfs.retry.asyncio", SimpleNamespace(sleep=lambda _seconds: asyncio.sleep(0)))
    with closing(ObjectServer(GoogleStorage())) as server:
        _configure(monkeypatch, "gs", endpoint_url=server.url, token="anon")
        yield _mocked("gs", server)


def _configure(monkeypatch, scheme, **options):
    monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, scheme, options)


def _mocked(scheme, server, **limits):
    def files():
        return _sizes({name.removeprefix("team/"): blob.content for name, blob in server.service.blobs.items()})

    def put(files):
        for name, content in files.items():
            server.service.put(f"team/{name}", content)

    return Storage(f"{scheme}://{BUCKET}/team", files, put, server=server, **limits)


def _sizes(files):
    return {name: len(content) for name, content in files.items()}
