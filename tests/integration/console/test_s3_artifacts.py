"""The artifact proxy on S3, against moto's server on loopback."""

import shutil
import subprocess
import tracemalloc
from importlib.util import find_spec

import httpx
import pytest

from deploy.drivers.base import free_ports
from replica.client import connect_async
from replica.console import Settings, create_app
from tests.support.trainings import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PROXY = "/api/2.0/mlflow-artifacts/artifacts"


@pytest.fixture
def bucket(monkeypatch):
    """The HTTP URL of the bucket ``s3://models``."""
    server = shutil.which("moto_server")
    if server is None or find_spec("s3fs") is None:
        pytest.skip("needs moto_server on the PATH, and s3fs")
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setitem(
        pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url, "key": "a", "secret": "b"}
    )

    def create():
        try:
            return httpx.put(f"{url}/models", trust_env=False).is_success
        except httpx.TransportError:
            return False

    with subprocess.Popen([server, "-H", "127.0.0.1", "-p", str(port)], stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(create, "the S3 server")
            yield f"{url}/models"
        finally:
            process.terminate()


@pytest.fixture
async def proxy(bucket):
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


async def test_a_name_that_is_both_an_object_and_a_prefix_is_listed(proxy, bucket):
    async with httpx.AsyncClient(trust_env=False) as s3:
        for key in ("run/model", "run/model/weights"):
            (await s3.put(f"{bucket}/team/{key}", content=b"x")).raise_for_status()
    assert {each["path"] for each in (await proxy.get(f"{PROXY}?path=run")).json()["files"]} == {"model"}
