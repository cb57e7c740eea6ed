"""Presigned uploads whose file gets another place during the transfer."""

import asyncio
import random
import threading
from contextlib import closing

import httpx
import pytest

from synod.console.artifacts.s3 import S3Transfers
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.uploads.file_locks import FileLock
from tests.integration.filestore.bucket_site import PROXY, site
from tests.support.file_site import FileSite, Refused
from tests.support.s3 import BUCKET, s3_client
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


async def test_a_presigned_upload_moves_a_model_before_its_transfer(files):
    model = await LoggedModel.create(files, MODEL)
    await block(files, model, "MLmodel")
    request = await send(files, model.uri, "MLmodel", b"patched")
    await call(files, "complete", model.uri, request)
    download = await files.request("GET", f"{API}/presigned{model.uri.removeprefix('mlflow-artifacts:')}/MLmodel")
    async with httpx.AsyncClient(trust_env=False, timeout=120) as direct:
        assert (await direct.get(download.json()["url"])).content == b"patched"
    assert await files.proxied(model.uri) == MODEL | {"MLmodel": b"patched"}


@pytest.mark.parametrize("size", [0, 6 << 20], ids=["empty", "copied in parts"])
async def test_a_presigned_upload_that_a_move_overtakes_reaches_only_the_new_directory(
    files, storage, monkeypatch, size
):
    monkeypatch.setattr("synod.console.artifacts.s3.COPY_PART_BYTES", 5 << 20)
    model, content = await LoggedModel.create(files, MODEL), random.Random(1).randbytes(size)
    version = await model.register(files)
    request = await send(files, f"{model.uri}/data", "weights", content)
    await block(files, model, "MLmodel")
    await model.put(files, "MLmodel", b"patched")
    for _ in range(2):  # a client that has missed the response repeats the call
        await call(files, "complete", f"{model.uri}/data", request)
    expected = {"MLmodel": b"patched", "data/weights": content}
    assert await files.proxied(model.uri) == await files.version(version) == expected
    assert storage.files()[key_of(model.uri, "data/weights")] == len(MODEL["data/weights"])
    assert staged(storage) == []


async def test_a_move_during_the_last_copy_makes_the_client_repeat_only_its_last_call(files, monkeypatch):
    model, loop = await LoggedModel.create(files, MODEL), asyncio.get_running_loop()
    request, complete = await send(files, model.uri, "added", b"slow"), S3Transfers.complete
    await block(files, model, "MLmodel")

    def move_first(*arguments, **options):
        asyncio.run_coroutine_threadsafe(model.put(files, "MLmodel", b"patched"), loop).result()
        complete(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(S3Transfers, "complete", move_first)
        with pytest.raises(Refused, match="429"):
            await call(files, "complete", model.uri, request)
    await call(files, "complete", model.uri, request)
    assert await files.proxied(model.uri) == MODEL | {"MLmodel": b"patched", "added": b"slow"}


@pytest.mark.parametrize("ending", ["aborted", "abandoned"])
async def test_a_staged_file_goes_to_no_other_path_and_is_removed(files, storage, monkeypatch, ending):
    model, other = await LoggedModel.create(files, MODEL), await LoggedModel.create(files, {})
    request = await send(files, model.uri, "MLmodel", b"staged")
    storage.server.refuse = lambda each: 403 if each.method == "PUT" else None
    with pytest.raises(Refused):
        await call(files, "complete", model.uri, request)
    storage.server.refuse = lambda _: None
    for uri, name in ((other.uri, "MLmodel"), (model.uri, "renamed")):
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


@pytest.fixture(params=["run", "model"])
async def uri(request, files):
    return (
        await files.uri(await files.new_run()) if request.param == "run" else (await LoggedModel.create(files, {})).uri
    )


def key_of(uri, name):
    return f"{uri.removeprefix('mlflow-artifacts:/')}/{name}"


async def retire(files, uri, name):
    await files.md.backend.files.retire(parse_path(f"/{key_of(uri, name)}"), [name])


def is_copy(request):
    return "x-amz-copy-source" in request.headers


async def test_a_new_file_is_not_copied_and_a_repeated_call_does_not_remove_it(files, storage, uri):
    copies = []
    storage.server.refuse = lambda each: copies.append(each) if is_copy(each) else None
    request = await send(files, uri, "new", b"new")
    for _ in range(2):
        await call(files, "complete", uri, request)
    assert (len(copies), await files.proxied(uri)) == (0, {"new": b"new"})
    await retire(files, uri, "new")  # as if another store had claimed it
    await call(files, "complete", uri, request)
    assert await files.proxied(uri) == {"new": b"new"}
    assert key_of(uri, "new") in storage.files()


async def test_a_new_file_follows_its_path_once_although_the_client_retries_during_the_copy(
    files, storage, uri, monkeypatch
):
    request, copies = await send(files, uri, "new", b"new"), []
    await retire(files, uri, "new")
    copying, retried, acquire = threading.Event(), threading.Event(), FileLock.acquire

    def pause(each):
        if is_copy(each):
            copies.append(each)
            copying.set()
            assert retried.wait(60)

    async def note_retry(lock):
        retried.set()
        await acquire(lock)

    storage.server.refuse = pause
    first = asyncio.create_task(call(files, "complete", uri, request))
    first.add_done_callback(lambda _: copying.set())
    assert await asyncio.to_thread(copying.wait, 60)
    first.cancel()
    monkeypatch.setattr(FileLock, "acquire", note_retry)
    await call(files, "complete", uri, request)
    assert (len(copies), await files.proxied(uri)) == (1, {"new": b"new"})
    assert key_of(uri, "new") not in storage.files()


@pytest.mark.parametrize("is_replacement", [False, True], ids=["a new file", "a replacement"])
async def test_the_last_of_two_overlapping_uploads_wins(files, storage, uri, is_replacement):
    if is_replacement:
        await files.file("PUT", f"{uri}/file", b"old")
    requests = {content: await send(files, uri, "file", content) for content in (b"rank 0", b"rank 1")}
    for content, request in reversed(requests.items()):
        await call(files, "complete", uri, request)
        assert await files.proxied(uri) == {"file": content}
    assert staged(storage) == []


async def test_an_upload_is_retried_while_another_passes_through_the_same_origin(files, storage, uri):
    first, second = [await send(files, uri, "file", content) for content in (b"rank 0", b"rank 1")]
    await retire(files, uri, "file")
    removing, answered = threading.Event(), threading.Event()

    def pause(each):
        if each.method == "DELETE":
            removing.set()
            assert answered.wait(60)

    storage.server.refuse = pause
    completion = asyncio.create_task(call(files, "complete", uri, first))
    try:
        assert await asyncio.to_thread(removing.wait, 60)
        with pytest.raises(Refused, match=r"^429"):  # MLflow's client repeats the call on this
            await call(files, "complete", uri, second)
    finally:
        answered.set()
        await completion
    await call(files, "complete", uri, second)
    assert await files.proxied(uri) == {"file": b"rank 1"}
    assert key_of(uri, "file") not in storage.files()


@pytest.mark.parametrize(
    ("uri", "is_there_first"), [("run", True), ("model", True), ("model", False)], indirect=["uri"]
)
async def test_a_blocked_file_is_never_replaced(files, storage, uri, is_there_first):
    if is_there_first:
        await files.file("PUT", f"{uri}/file", b"other")
    request = await send(files, uri, "file", b"presigned")
    if not is_there_first:
        await files.file("PUT", f"{uri}/file", b"other")
    await retire(files, uri, "file")
    if is_there_first:
        await call(files, "complete", uri, request)
    else:
        with pytest.raises(Refused, match=r"409 .*Nothing was changed: upload it again"):
            await call(files, "complete", uri, request)
        await call(files, "abort", uri, request)
    assert await files.proxied(uri) == {"file": b"presigned" if is_there_first else b"other"}
    assert storage.files()[key_of(uri, "file")] == len(b"other")


async def test_an_upload_is_completed_only_for_its_path_and_with_its_whole_id(files, storage, uri):
    request = await send(files, uri, "new", b"new")
    for step in ("complete", "abort"):
        with pytest.raises(Refused, match="404"):
            await call(files, step, uri, request | {"path": "other"})
        with pytest.raises(Refused, match=r"400 .*Nothing was stored: upload the file again"):
            await call(files, step, uri, request | {"upload_id": request["upload_id"].split(":", 2)[2]})
    assert key_of(uri, "new") not in storage.files()
    await call(files, "complete", uri, request)
    assert await files.proxied(uri) == {"new": b"new"}


@pytest.mark.parametrize("uri", ["run"], indirect=True)
@pytest.mark.parametrize("event", ["a late delete", "a write during the copy", "a write before the completion"])
async def test_only_the_uploads_own_bytes_are_copied(files, storage, uri, s3_servers, event):
    request, key = await send(files, uri, "new", b"new"), key_of(uri, "new")
    await retire(files, uri, "new")

    def interfere(each):
        if not ("if-none-match" in each.headers if event == "a write before the completion" else is_copy(each)):
            return
        if event == "a late delete":
            with closing(s3_client(s3_servers[0])) as client:
                client.delete_object(Bucket=BUCKET, Key=f"{storage.url.rpartition('/')[2]}/{key}")
        else:
            storage.put({key: b"own"})

    storage.server.refuse = interfere
    with pytest.raises(Refused):
        await call(files, "complete", uri, request)
    with pytest.raises(Refused, match=r"[Uu]pload it again"):
        await call(files, "complete", uri, request)
    assert list(storage.files()) == ([] if event == "a late delete" else [key])


@pytest.mark.parametrize("uri", ["run"], indirect=True)
async def test_a_file_follows_its_path_on_a_server_without_conditional_writes(files, storage, uri, monkeypatch):
    request, error = await send(files, uri, "new", b"new"), b"<Error><Code>NotImplemented</Code></Error>"
    await retire(files, uri, "new")
    monkeypatch.setattr(storage.server.service, "error", lambda status: (status, {}, error))
    storage.server.refuse = lambda each: 501 if "if-none-match" in each.headers else None
    await call(files, "complete", uri, request)
    assert await files.proxied(uri) == {"new": b"new"}
