"""Exports and backups hold their revision against automatic compaction."""

import asyncio

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata, StaleRevision
from synod.metadata.transfer import export
from synod.metadata.transfer.backup import api, creation
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy


@pytest.fixture
async def served(tmp_path, monkeypatch):
    """A replica that keeps one revision, a store with a run, and a function that makes a compaction due."""
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    async with nodes(tmp_path, count=1, compaction__keep_revisions=1, compaction__every_s=0.02) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        compactor, checked = leader.engine.duties._compactor, asyncio.Event()
        check = compactor.check
        monkeypatch.setattr(compactor, "check", lambda: (check(), checked.set()))
        async with connect_async(f"127.0.0.1:{leader.client_port}") as store:
            md = AsyncMetadata(store)
            await md.define_type("Train", kind="execution")
            await md.log_metrics(await md.put_execution("Train"), {"loss": [(0, 1.0)]})

            async def outlast_retention():
                for _ in range(3):
                    await store.put("other", "1")
                    checked.clear()
                    await checked.wait()

            yield leader, md, outlast_retention


async def test_an_export_outlasts_the_retention_and_then_releases_its_revision(served):
    leader, md, outlast_retention = served
    revision, records = await md.revision(), export(md)
    assert (await anext(records)).revision == revision  # the hold wrote no key
    await outlast_retention()
    assert "PointsRecord" in [type(record).__name__ async for record in records]
    await eventually(lambda: leader.engine.state.machine.compacted > revision, "the deferred compaction")


async def test_a_backup_outlasts_the_retention(served, tmp_path, monkeypatch):
    _, md, outlast_retention = served
    write_lines = creation.write_lines

    async def write_slowly(*arguments):
        await outlast_retention()
        return await write_lines(*arguments)

    monkeypatch.setattr(creation, "write_lines", write_slowly)
    assert (await api.backup(md, tmp_path / "backup")).records == 5


@pytest.mark.parametrize("cause", ["full disk", "explicit compaction"])
async def test_a_hold_is_overridden(served, monkeypatch, cause):
    leader, md, outlast_retention = served
    records = export(md)
    revision = (await anext(records)).revision
    await outlast_retention()
    if cause == "full disk":
        availability = leader.engine.availability
        monkeypatch.setattr(availability, "nearly_full", lambda removing=False: None if removing else "nearly full")
    else:
        await md.store.compact(await md.revision())
    await eventually(lambda: leader.engine.state.machine.compacted > revision, "the compaction")
    with pytest.raises(StaleRevision):
        [record async for record in records]
