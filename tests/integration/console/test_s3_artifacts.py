"""The artifact proxy on S3, against SeaweedFS on loopback."""

import tracemalloc
from contextlib import closing

import httpx
import pytest

from replica.client import connect_async
from replica.console import Settings, create_app
from tests.support.s3 import BUCKET, s3_client, s3_server
from tests.support.traces import TraceClient, span, trace_id

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

PROXY = "/api/2.0/mlflow-artifacts/artifacts"


@pytest.fixture(scope="module")
def s3_url(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as url:
        yield url


@pytest.fixture
async def proxy(s3_url, monkeypatch):
    monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": s3_url})
    store = connect_async("memory:")
    app = create_app(Settings(endpoints="memory:", artifacts="s3://models/team"), connect=lambda *_, **__: store)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as client,
    ):
        yield client


async def test_a_transfer_holds_a_small_part_of_a_large_file_in_memory(proxy):
    async def body():
        for _ in range(128):
            yield bytes(1 << 20)

    await proxy.put(f"{PROXY}/warm-up", content=b"")
    tracemalloc.start()
    try:
        assert (await proxy.put(f"{PROXY}/large", content=body())).is_success
        assert tracemalloc.get_traced_memory()[1] < 96 << 20
        tracemalloc.reset_peak()
        response = await proxy.get(f"{PROXY}/large", headers={"range": "bytes=1-3"})
        assert response.headers["content-range"] == f"bytes 1-3/{128 << 20}"
        assert tracemalloc.get_traced_memory()[1] < 48 << 20
    finally:
        tracemalloc.stop()


async def test_a_name_that_is_both_an_object_and_a_prefix_is_listed(proxy, s3_url):
    with closing(s3_client(s3_url)) as s3:
        for key in ("run/model", "run/model/weights"):
            s3.put_object(Bucket=BUCKET, Key=f"team/{key}", Body=b"x")
    assert {each["path"] for each in (await proxy.get(f"{PROXY}?path=run")).json()["files"]} == {"model"}


async def test_spans_are_written_read_and_removed(proxy, s3_url):
    def span_files():
        with closing(s3_client(s3_url)) as s3:
            listing = s3.list_objects_v2(Bucket="models", Prefix="team/stores/").get("Contents", [])
        return [each["Key"] for each in listing if each["Key"].endswith(".json.gz")]

    client, identity = TraceClient(proxy), trace_id(1)
    for number in (1, 2, 2):
        (await client.export(span(identity, number))).raise_for_status()
    assert len((await client.get(identity))["spans"]) == len(span_files()) == 2
    await client.post("traces/delete-traces", {"experiment_id": "0", "request_ids": [identity]})
    assert not span_files()
