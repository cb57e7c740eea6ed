"""An asyncio client of a checked store, and limits that are small enough for a few points to reach."""

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.legacy import chunk_conversion
from synod.metadata.maintenance.check import check
from synod.metadata.metrics import columns, envelopes, merger, rewrite, tail_summaries
from synod.metadata.storage import database


@pytest.fixture
async def md(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    async with connect_async("memory:") as store:
        metadata = AsyncMetadata(store)
        await metadata.define_type("Train", kind="execution")
        yield metadata
        await metadata.backend.merger.wait()
        report = await check(store)
        assert not report.count, report.faults


@pytest.fixture
def small(monkeypatch):
    for module, limits in {
        columns: {"COLUMN_POINTS": 8},
        envelopes: {"BUCKET_POINTS_MIN": 2, "BUCKETS_MAX": 16},
        merger: {"TAIL_WEIGHT": 80, "MERGE_POINTS_MAX": 20, "WRITES_MAX": 4},
        rewrite: {"WRITES_MAX": 10, "PAUSE_MAX_S": 0},
        tail_summaries: {"SUMMARY_WEIGHT": 30},
        chunk_conversion: {"BATCH_CHUNKS": 3},
        database: {"PAUSE_MAX_S": 0.001},
    }.items():
        for name, limit in limits.items():
            monkeypatch.setattr(module, name, limit)
