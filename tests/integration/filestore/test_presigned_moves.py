"""Presigned uploads to a logged model that moves to a new directory."""

import httpx
import pytest

from synod.metadata.storage.file_paths import parse_path
from tests.integration.filestore.bucket_site import PROXY, site
from tests.support.file_site import FileSite, Refused
from tests.unit.console.artifacts.file_layer_support import MODEL, LoggedModel

__all__ = ["site"]

pytestmark = [pytest.mark.timeout(600), pytest.mark.peers, pytest.mark.parametrize("storage", ["s3"], indirect=True)]


async def test_a_presigned_upload_moves_a_model_before_its_transfer(site, storage, tmp_path):
    files = FileSite(site.http, site.md, storage.url, tmp_path)
    model = await LoggedModel.create(files, MODEL)
    await site.md.backend.files.retire(parse_path((await model.artifact(files)).uri), ["MLmodel"])
    api, directory = PROXY.removesuffix("/artifacts"), model.uri.removeprefix("mlflow-artifacts:/")
    begun = (await files.request("POST", f"{api}/mpu/create/{directory}", json={"path": "MLmodel"})).json()
    async with httpx.AsyncClient() as direct:
        etag = (await direct.put(begun["credentials"][0]["url"], content=b"patched")).headers["etag"]
        parts = {"path": "MLmodel", "upload_id": begun["upload_id"], "parts": [{"part_number": 1, "etag": etag}]}
        await files.request("POST", f"{api}/mpu/complete/{directory}", json=parts)
        url = (await files.request("GET", f"{api}/presigned/{directory}/MLmodel")).json()["url"]
        assert (await direct.get(url)).content == b"patched"
    assert await files.proxied(model.uri) == MODEL | {"MLmodel": b"patched"}


async def test_a_presigned_upload_that_a_move_overtakes_fails_and_changes_nothing(site, storage, tmp_path):
    files = FileSite(site.http, site.md, storage.url, tmp_path)
    model = await LoggedModel.create(files, MODEL)
    version = await model.register(files)
    api, directory = PROXY.removesuffix("/artifacts"), model.uri.removeprefix("mlflow-artifacts:/")
    begun = (await files.request("POST", f"{api}/mpu/create/{directory}/data", json={"path": "weights"})).json()
    async with httpx.AsyncClient() as direct:
        etag = (await direct.put(begun["credentials"][0]["url"], content=b"slow")).headers["etag"]
    await site.md.backend.files.retire(parse_path((await model.artifact(files)).uri), ["MLmodel"])
    await model.put(files, "MLmodel", b"patched")
    parts = {"path": "weights", "upload_id": begun["upload_id"], "parts": [{"part_number": 1, "etag": etag}]}
    with pytest.raises(Refused, match="404"):
        await files.request("POST", f"{api}/mpu/complete/{directory}/data", json=parts)
    assert await files.proxied(model.uri) == await files.version(version) == MODEL | {"MLmodel": b"patched"}
