"""Presigned uploads to a logged model that moves to a new directory."""

import asyncio
import random

import httpx
import pytest

from synod.console.artifacts.s3 import S3Transfers
from synod.metadata.storage.file_paths import parse_path
from tests.integration.filestore.bucket_site import PROXY, site
from tests.support.file_site import FileSite, Refused
from tests.unit.console.artifacts.file_layer_support import MODEL, LoggedModel

__all__ = ["site"]

pytestmark = [pytest.mark.timeout(600), pytest.mark.peers, pytest.mark.parametrize("storage", ["s3"], indirect=True)]

API = PROXY.removesuffix("/artifacts")


@pytest.fixture
def files(site, storage, tmp_path):
    return FileSite(site.http, site.md, storage.url, tmp_path)


async def send(files, uri, name, content):
    """Begin an upload and send its one part. Returns the request that completes it."""
    begun = await call(files, "create", uri, {"path": name})
    async with httpx.AsyncClient(trust_env=False, timeout=120) as direct:
        etag = (await direct.put(begun["credentials"][0]["url"], content=content)).headers["etag"]
    return {"path": name, "upload_id": begun["upload_id"], "parts": [{"part_number": 1, "etag": etag}]}


async def call(files, step, uri, request):
    return (
        await files.request("POST", f"{API}/mpu/{step}{uri.removeprefix('mlflow-artifacts:')}", json=request)
    ).json()


async def block(files, model, name):
    await files.md.backend.files.retire(parse_path((await model.artifact(files)).uri), [name])


def staged(storage):
    return [name for name in storage.files() if name.startswith(".synod-upload")]


@pytest.mark.parametrize("is_blocked_first", [True, False], ids=["before its transfer", "after it"])
async def test_a_presigned_upload_moves_a_model(files, is_blocked_first):
    model = await LoggedModel.create(files, MODEL)
    if is_blocked_first:
        await block(files, model, "MLmodel")
    request = await send(files, model.uri, "MLmodel", b"patched")
    if not is_blocked_first:
        await block(files, model, "MLmodel")
    await call(files, "complete", model.uri, request)
    download = await files.request("GET", f"{API}/presigned{model.uri.removeprefix('mlflow-artifacts:')}/MLmodel")
    async with httpx.AsyncClient(trust_env=False, timeout=120) as direct:
        assert (await direct.get(download.json()["url"])).content == b"patched"
    assert await files.proxied(model.uri) == MODEL | {"MLmodel": b"patched"}


@pytest.mark.parametrize("size", [0, 11 << 20], ids=["copied at once", "copied in parts"])
async def test_a_presigned_upload_that_a_move_overtakes_reaches_only_the_new_directory(
    files, storage, monkeypatch, size
):
    monkeypatch.setattr("synod.console.artifacts.s3.COPY_PART_BYTES", 5 << 20)
    model, content = await LoggedModel.create(files, MODEL), random.Random(1).randbytes(size)
    version, writes = await model.register(files), []
    storage.server.refuse = lambda each: writes.append(each.path) if each.method not in {"GET", "HEAD"} else None
    request = await send(files, f"{model.uri}/data", "weights", content)
    await block(files, model, "MLmodel")
    await model.put(files, "MLmodel", b"patched")
    for _ in range(2):  # a client that has missed the response repeats the call
        await call(files, "complete", f"{model.uri}/data", request)
    expected = {"MLmodel": b"patched", "data/weights": content}
    assert await files.proxied(model.uri) == await files.version(version) == expected
    assert writes
    assert [path for path in writes if model.id in path] == staged(storage) == []


async def test_a_move_during_the_last_copy_makes_the_client_repeat_only_its_last_call(files, monkeypatch):
    model, loop = await LoggedModel.create(files, MODEL), asyncio.get_running_loop()
    request, complete = await send(files, model.uri, "added", b"slow"), S3Transfers.complete
    await block(files, model, "MLmodel")

    def move_first(*arguments):
        asyncio.run_coroutine_threadsafe(model.put(files, "MLmodel", b"patched"), loop).result()
        complete(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(S3Transfers, "complete", move_first)
        with pytest.raises(Refused, match="429"):
            await call(files, "complete", model.uri, request)
    await call(files, "complete", model.uri, request)
    assert await files.proxied(model.uri) == MODEL | {"MLmodel": b"patched", "added": b"slow"}


@pytest.mark.parametrize("ending", ["aborted", "abandoned"])
async def test_a_staged_file_goes_to_no_other_path_and_is_removed(files, storage, monkeypatch, ending):
    model, other = await LoggedModel.create(files, MODEL), await LoggedModel.create(files, {})
    request = await send(files, model.uri, "added", b"staged")
    storage.server.refuse = lambda each: 403 if each.method == "PUT" else None
    with pytest.raises(Refused):
        await call(files, "complete", model.uri, request)
    storage.server.refuse = lambda _: None
    for uri, name in ((other.uri, "added"), (model.uri, "renamed")):
        with pytest.raises(Refused, match="404"):
            await call(files, "complete", uri, request | {"path": name})
    monkeypatch.setattr("synod.console.artifacts.s3.SWEEP_INTERVAL_S", 0)
    await call(files, "create", other.uri, {"path": "next"})
    assert len(staged(storage)) == 1
    if ending == "aborted":
        await call(files, "abort", model.uri, request)
    else:
        monkeypatch.setattr("synod.console.artifacts.s3.ABANDONED_AFTER_S", -60)
        await call(files, "create", other.uri, {"path": "next"})
    assert (staged(storage), await files.proxied(model.uri)) == ([], MODEL)


async def test_a_runs_file_is_not_staged(files):
    uri = await files.uri(await files.new_run())
    (part,) = (await call(files, "create", uri, {"path": "large"}))["credentials"]
    assert f"{uri.removeprefix('mlflow-artifacts:')}/large?" in part["url"]
