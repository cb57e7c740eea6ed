"""Claims in an object store."""

import shutil

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from tests.support.space import fetch, train

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]


@pytest.mark.parametrize("storage", ["s3", "azure", "google"], indirect=True)
async def test_a_copy_claims_its_files_once_the_storage_answers_and_then_asks_no_more(storage, tmp_path, caplog):
    async def read_copy():
        async with connect_async(f"file:{tmp_path}/copy") as store:
            await AsyncMetadata(store).assets()

    async with connect_async(f"file:{tmp_path}/original") as store:
        run = await train(AsyncMetadata(store))
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    storage.server.refuse = lambda _request: 403
    await read_copy()
    assert "has not yet claimed" in caplog.text
    storage.server.refuse = (requests := []).append
    await read_copy()
    requests.clear()
    await read_copy()
    assert requests == []
    async with connect_async(f"file:{tmp_path}/original") as store:
        md = AsyncMetadata(store)
        (copy,) = (await md.delete(run.id, cascade=True)).claimants
        storage.server.refuse = lambda request: 403 if "-claims" in request.target else None
        assert (await md.gc(grace_s=0)).errors
        assert fetch(run.model) == b"weights"
        storage.server.refuse = lambda _request: None
        await md.gc(grace_s=0, drop_claim=copy)
    assert storage.files() == {}
