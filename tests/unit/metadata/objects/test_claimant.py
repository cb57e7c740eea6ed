"""A copy that cannot write its claim promises nothing, and keeps trying."""

import asyncio
import gc
import shutil
from types import SimpleNamespace

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.model.errors import WrongState
from synod.metadata.storage.claims import ClaimDirectory
from tests.support.file_site import FileSite, Refused
from tests.support.mlflow_routes import api_client
from tests.support.nodes import eventually
from tests.support.space import train


@pytest.fixture
async def copy(tmp_path, monkeypatch):
    """A copy that was never opened, and whose claim fails until ``allow`` is called."""

    def refuse(*_):
        raise PermissionError("the root is read-only")

    monkeypatch.setenv("SYNOD_ARTIFACTS", str(root := tmp_path / "root"))
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    async with connect_async(f"file:{tmp_path}/original") as store:
        md = AsyncMetadata(store)
        run = await train(md)
        await md.protect("production")
        await md.alias("net@production", run.model)
        await md.alias("net@production", None)
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with monkeypatch.context() as patch:
        patch.setattr(ClaimDirectory, "_write", refuse)
        async with connect_async(f"file:{tmp_path}/copy") as store:
            yield SimpleNamespace(md=AsyncMetadata(store), run=run, root=root, allow=patch.undo)


async def test_the_check_reports_a_missing_claim_and_opening_does_not_warn(copy, caplog):
    await copy.md.assets()
    assert caplog.text == ""
    (fault,) = (await check(copy.md.store)).faults
    assert all(part in fault for part in (str(copy.root), "has not claimed", "read-only"))
    copy.allow()
    assert (await check(copy.md.store)).faults == []


@pytest.mark.parametrize(
    "promise",
    [
        lambda copy: copy.md.protect("champion"),
        lambda copy: copy.md.freeze_versions(),
        lambda copy: copy.md.alias("net@production", copy.run.model),
    ],
    ids=["protect", "freeze", "pin"],
)
async def test_a_promise_to_keep_files_is_refused_until_they_are_claimed(copy, promise):
    await copy.md.assets()
    before = await copy.md.revision()
    with pytest.raises(WrongState, match="has not claimed"):
        await promise(copy)
    assert await copy.md.revision() == before
    await train(copy.md)
    copy.allow()
    await promise(copy)


async def test_an_idle_client_claims_once_it_can(copy, monkeypatch):
    monkeypatch.setattr("synod.metadata.objects.claimant.RETRY_S", 0.01)
    await copy.md.assets()
    copy.allow()
    await eventually(lambda: list(copy.root.glob("stores/*-claims/*.json")), "the claim")


async def test_a_copy_without_a_claim_deletes_no_file_of_its_original(copy, tmp_path):
    async with api_client(copy.root, lambda *_, **__: copy.md.store) as http:
        path = copy.run.file.uri.removeprefix(copy.root.as_uri())
        with pytest.raises(Refused, match="--adopt"):
            await FileSite(http, copy.md, copy.root, tmp_path).file("DELETE", path)


async def test_a_client_that_was_dropped_stops_trying(copy, monkeypatch):
    def count_retrying():
        gc.collect()
        return sum(task.get_name() == "claim inherited files" for task in asyncio.all_tasks())

    monkeypatch.setattr("synod.metadata.objects.claimant.RETRY_S", 0.01)
    clients = [AsyncMetadata(copy.md.store) for _ in range(3)]
    await asyncio.gather(*(client.assets() for client in clients))
    assert count_retrying() == 3
    clients.clear()
    await eventually(lambda: count_retrying() == 0, "the end of the retries")


async def test_a_copy_that_has_adopted_its_original_needs_no_claim(copy):
    await copy.md.assets()
    await copy.md.gc(adopt=copy.md.backend.files.identity.original)
    assert (await check(copy.md.store)).faults == []
    await copy.md.freeze_versions()


async def test_a_copy_of_a_copy_needs_its_claim_until_it_has_adopted_both(copy, tmp_path):
    await train(copy.md)
    identity = copy.md.backend.files.identity
    await copy.md.store.close()
    shutil.copytree(tmp_path / "copy", tmp_path / "second")
    async with connect_async(f"file:{tmp_path}/second") as store:
        for adopted, faults in ((identity.original, 1), (identity.id, 0)):
            await AsyncMetadata(store).gc(adopt=adopted)
            assert len((await check(store)).faults) == faults
