"""The artifact proxy on S3, against SeaweedFS on loopback."""

import asyncio
import tracemalloc
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.datasets.content import download
from synod.metadata import AsyncMetadata
from tests.integration.console.support import served
from tests.support.mlflow import mlflow_python, run_script
from tests.support.s3 import BUCKET, s3_client, s3_server

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

PROXY = "/api/2.0/mlflow-artifacts/artifacts"
MPU = "/api/2.0/mlflow-artifacts/mpu"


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


def parts_in_progress(s3_url, path):
    """Return the number of stored parts of each unfinished upload to a path."""
    with closing(s3_client(s3_url)) as s3:
        return [
            len(s3.list_parts(Bucket=BUCKET, Key=each["Key"], UploadId=each["UploadId"]).get("Parts", ()))
            for each in s3.list_multipart_uploads(Bucket=BUCKET, Prefix=f"team/{path}").get("Uploads", ())
        ]


async def test_an_upload_reaches_s3_as_it_arrives_and_leaves_nothing_if_interrupted(proxy, s3_url):
    midway = []

    async def body():
        for _ in range(40):
            yield bytes(1 << 20)
        midway.extend(parts_in_progress(s3_url, "broken"))
        raise ConnectionResetError

    await proxy.put(f"{PROXY}/broken", content=b"before")
    assert not (await proxy.put(f"{PROXY}/broken", content=body())).is_success
    assert midway[0] >= 1
    assert parts_in_progress(s3_url, "broken") == []
    assert (await proxy.get(f"{PROXY}/broken")).content == b"before"


@pytest.mark.parametrize("ending", ["aborted", "abandoned"])
async def test_an_unfinished_presigned_upload_is_removed(proxy, s3_url, monkeypatch, ending):
    for bad in ({"num_parts": 0}, {"num_parts": 10_001}, {"path": ".."}):
        assert (await proxy.post(f"{MPU}/create/{ending}", json={"path": "a"} | bad)).status_code == 400
    created = (await proxy.post(f"{MPU}/create/{ending}", json={"path": "/home/a"})).json()
    url, upload = created["credentials"][0]["url"], {"path": "a", "upload_id": created["upload_id"]}
    assert "X-Amz-Signature" in url
    async with httpx.AsyncClient(trust_env=False, timeout=120) as direct:
        etag = (await direct.put(url, content=b"part")).headers["etag"]
    for directory, sent, status in [("other", etag, 404), (ending, "0" * 32, 400)]:
        response = await proxy.post(
            f"{MPU}/complete/{directory}", json=upload | {"parts": [{"part_number": 1, "etag": sent}]}
        )
        assert response.status_code == status, response.text
    monkeypatch.setattr("synod.console.artifacts.s3.SWEEP_INTERVAL_S", 0)
    await proxy.post(f"{MPU}/create/other", json={"path": "a"})
    assert parts_in_progress(s3_url, ending) == [1]
    if ending == "aborted":
        await proxy.post(f"{MPU}/abort/{ending}", json=upload)
    else:
        monkeypatch.setattr("synod.console.artifacts.s3.ABANDONED_AFTER_S", -60)
        await proxy.post(f"{MPU}/create/other", json={"path": "a"})
    assert parts_in_progress(s3_url, ending) == []


@pytest.mark.usefixtures("proxy")
@pytest.mark.parametrize("presigned", [True, False])
async def test_the_stock_client_transfers_a_run(secured, tmp_path, monkeypatch, s3_url, presigned):
    monkeypatch.setattr("synod.console.mlflow.presigned_files.DIGEST_WAIT_S", None)
    program = Path(__file__).parent / "mlflow/programs/transfer_files.py"
    environment = {f"MLFLOW_ENABLE_PROXY_MULTIPART_{way}": str(presigned) for way in ("UPLOAD", "DOWNLOAD")}
    environment["MLFLOW_MULTIPART_UPLOAD_CHUNK_SIZE"] = str(16 << 20)
    environment |= {"MLFLOW_MULTIPART_UPLOAD_MINIMUM_FILE_SIZE": "1000", "MLFLOW_TRACKING_TOKEN": "write-secret"}
    async with (
        served(secured, artifacts="s3://models/team") as home,
        connect_async(secured, token="read-secret", timeout_s=30.0) as store,
    ):
        output = await asyncio.to_thread(run_script, mlflow_python(), program, home, cwd=tmp_path, **environment)
        md = AsyncMetadata(store)
        file = (await md.files(await md.by_external_id(output.split()[-1])))["large.bin"]
    with closing(s3_client(s3_url)) as s3:
        etag = s3.head_object(Bucket=BUCKET, Key=file.uri.removeprefix(f"s3://{BUCKET}/"))["ETag"]
    assert etag.endswith('-2"' if presigned else '-3"')  # the client's parts are larger than the console's
    fetched = await asyncio.to_thread(download, file.uri, file.digest, file.custom, tmp_path / "native")
    assert fetched.read_bytes() == (tmp_path / "up/large.bin").read_bytes()
