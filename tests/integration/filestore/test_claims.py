"""Claims in an object store."""

import re
import shutil
from urllib.parse import unquote

import pytest

from replica.client import connect_async
from synod.datasets.content.storage.console_client import API
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from tests.support.mlflow_routes import api_client
from tests.support.space import fetch, train

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]


@pytest.mark.parametrize("storage", ["s3", "azure", "google"], indirect=True)
async def test_a_copy_claims_its_files_once_the_storage_answers_and_then_asks_no_more(storage, tmp_path):
    async def read_copy():
        async with connect_async(f"file:{tmp_path}/copy") as store:
            await AsyncMetadata(store).assets()

    async with connect_async(f"file:{tmp_path}/original") as store:
        run = await train(AsyncMetadata(store))
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    storage.server.refuse = lambda _request: 403
    async with connect_async(f"file:{tmp_path}/copy") as store:
        assert "has not claimed" in (await check(store)).faults[0]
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


@pytest.fixture
async def claimed(storage, tmp_path):
    """A store with a run, whose files a copy has claimed."""
    async with connect_async(f"file:{tmp_path}/original") as store:
        run = await train(AsyncMetadata(store))
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    async with connect_async(f"file:{tmp_path}/copy") as store:
        await AsyncMetadata(store).assets()
    async with connect_async(f"file:{tmp_path}/original") as store:
        yield AsyncMetadata(store), run


@pytest.mark.parametrize("failing", ["-claims", ".json"])
@pytest.mark.parametrize("storage", ["s3", "azure", "google"], indirect=True)
async def test_a_status_404_is_not_taken_for_the_absence_of_claims(storage, claimed, failing):
    md, run = claimed
    storage.server.refuse = lambda request: 404 if failing in request.target else None
    errors = (await md.delete(run.id, cascade=True)).errors
    assert fetch(run.model) == b"weights"
    assert "cannot tell whether a copy of this store needs" in errors[0]


@pytest.mark.parametrize("storage", ["s3", "azure", "google"], indirect=True)
async def test_a_console_does_not_report_a_failed_listing_as_empty(storage, claimed):
    md, _ = claimed
    (directory,) = {name.rpartition("/")[0] for name in storage.files() if "-claims/" in name}
    async with api_client(storage.url, lambda *_, **__: md.store) as http:
        assert (await http.get(f"{API}listing", params={"path": f"{directory}/none"})).json() == {}
        storage.server.refuse = lambda request: 404 if "-claims" in request.target else None
        assert (await http.get(f"{API}listing", params={"path": directory})).status_code == 503


@pytest.mark.parametrize("storage", ["azure"], indirect=True)
async def test_a_bucket_that_no_client_of_a_copy_names_is_a_fault(storage, tmp_path, monkeypatch):
    async with connect_async(f"file:{tmp_path}/original") as store:
        await train(AsyncMetadata(store))
    monkeypatch.delenv("SYNOD_ARTIFACTS")
    async with connect_async(f"file:{shutil.copytree(tmp_path / 'original', tmp_path / 'copy')}") as store:
        (fault,) = (await check(store)).faults
        assert f"synod md gc --artifacts {storage.url}/" in fault
        assert not (await AsyncMetadata(store).gc(artifacts=storage.url)).errors
        assert not (await check(store)).faults


@pytest.mark.parametrize("storage", ["azure"], indirect=True)
async def test_a_failed_listing_of_garbage_keeps_its_records_for_the_next_collection(storage):
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.delete((await train(md)).id, cascade=True, remove_files=False)
        storage.server.refuse = lambda request: 404 if re.search("/[fm]-", unquote(request.target)) else None
        assert (await md.gc(grace_s=0)).errors
        storage.server.refuse = lambda _request: None
        await md.gc(grace_s=0)
    assert storage.files() == {}
