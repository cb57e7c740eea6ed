"""An import writes new metrics as columns: what that costs, and that each point arrives exactly once."""

import math

import pytest

from replica.client import connect_async
from replica.client.errors import Closed, MaybeCommitted
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.transfer import bulk_writer, export, import_records
from synod.metadata.transfer.records import End, Header, ObjectRecord, PointsRecord, escape_floats
from tests.support.rounds import Meter

pytestmark = pytest.mark.heavy


@pytest.fixture
async def md():
    async with connect_async("memory:") as store:
        yield AsyncMetadata(store)
        assert not (await check(store)).faults


def source(runs, metrics, steps):
    """Every point is there three times, so that the same one lies on both sides of a record's end."""
    points = [(at // 3, escape_floats(at // 3 / 7 or math.nan), 5) for at in range(steps)]
    objects = [ObjectRecord(id=str(run), kind="execution", type="synod.run", params={"a": 1}) for run in range(runs)]
    series = [
        PointsRecord(object=str(run), metric=f"m{metric:02}", points=points[at : at + 1000])
        for run in range(runs)
        for metric in range(metrics)
        for at in range(0, steps, 1000)
    ]
    return [Header(origin="elsewhere"), *objects, *series, End(records=1 + runs + len(series))]


def curves(records):
    return [(each.metric, each.points) for each in records if isinstance(each, PointsRecord)]


async def stored_curves(md):
    return curves([each async for each in export(md)])


def intercept_columns(md, monkeypatch, action):
    """Pass the first transaction that writes a column to ``action``, which may execute it."""
    execute = md.store.execute

    async def intercept(operation, **options):
        if any(getattr(write, "key", b"").startswith(md.keys.columns) for write in getattr(operation, "then", ())):
            monkeypatch.setattr(md.store, "execute", execute)
            return await action(operation)
        return await execute(operation, **options)

    monkeypatch.setattr(md.store, "execute", intercept)


async def test_runs_share_their_rounds_and_leave_nothing_to_merge(md):
    meter, records = Meter(), source(32, 5, 6)
    meter.attach(md.store)
    with meter.measure() as cost:
        await import_records(md, records)
    assert cost.rounds < 32
    assert md.backend.merger.counts.merges == 0
    assert await stored_curves(md) == curves(records)
    assert len(await md.find("synod.run", "metrics.m03 > 0.1")) == 32


@pytest.mark.parametrize("points_max", [500, 17_000])
async def test_a_long_metric_is_written_in_parts(md, monkeypatch, points_max):
    monkeypatch.setattr(bulk_writer, "MERGE_POINTS_MAX", points_max)
    records = source(1, 2, points_max + 2500)
    await import_records(md, records)
    assert await stored_curves(md) == curves(records)
    assert len(await md.store.range(md.keys.envelopes).all()) == (2 if points_max > 500 else 0)


@pytest.mark.parametrize("error", [MaybeCommitted, Closed])
async def test_a_lost_response_or_an_interruption_repeats_no_point(md, monkeypatch, error):
    records = source(1, 60, 6)  # they take two transactions

    async def fail(operation):
        await md.store.execute(operation)
        raise error("the connection is gone")

    intercept_columns(md, monkeypatch, fail)
    if error is Closed:
        with pytest.raises(Closed):
            await import_records(md, records)
    report = await import_records(md, records)
    assert report.added["points"] + report.there["points"] == 360
    assert await stored_curves(md) == curves(records)


@pytest.mark.parametrize("merges", [False, True])
async def test_a_point_that_another_client_logs_meanwhile_is_kept(md, monkeypatch, merges):
    records, other = source(1, 1, 6), AsyncMetadata(md.store)

    async def log_first(operation):
        (run,) = await other.find("synod.run")
        await other.log_metrics(run, {"m00": [(9, 2.0, 6)]})
        if merges:
            await other.backend.merger.merge_all()
        return await md.store.execute(operation)

    intercept_columns(md, monkeypatch, log_first)
    await import_records(md, records)
    assert await stored_curves(md) == [("m00", [*curves(records)[0][1], (9, 2.0, 6)])]
