"""Rows and columns: exactness, and what writes, searches and plots cost."""

import asyncio
import copy
import json
import math
import pickle
import random
import struct
from contextlib import suppress
from operator import add, itemgetter, methodcaller
from unittest.mock import AsyncMock

import msgspec
import pytest

from replica.client.errors import PermissionDenied, StorageFull
from replica.kv.operations import Delete, DeleteRange
from synod.console.plots.curves import CurveCache
from synod.metadata import AsyncMetadata, Point
from synod.metadata.maintenance.check import check
from synod.metadata.metrics import merger, points
from synod.metadata.metrics.columns import by_step, decode_column, encode_column
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric
from synod.metadata.model.results import Curve
from synod.metadata.storage.keys import MLFLOW_WRITER, Keys
from synod.metadata.tracking.upload.endings import EndWriter
from tests.support.rounds import Meter
from tests.unit.metadata.legacy.old_layout import to_layout_2, write_chunks
from tests.unit.metadata.metrics.columns_support import read, stored

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("count", [1, 7, 255, 300])
def test_a_column_keeps_every_bit(count):
    rng = random.Random(count)
    values = [math.nan, -0.0, math.inf, 5e-324, *struct.unpack("9d", rng.randbytes(72))]
    times = [0, 2**63 - 1, -(2**63), 17]
    given = [Point(rng.choice([-STEP_MAX, 0, STEP_MAX]), rng.choice(values), rng.choice(times)) for _ in range(count)]

    def bits(column):
        return [struct.pack("qdq", point.step, point.value, point.time_ms) for point in column]

    assert bits(decode_column(encode_column(given))) == bits(given)


def test_a_damaged_column_is_never_misread():
    rng, given = random.Random(1), [Point(step, step / 7, step) for step in range(20)]
    content = encode_column(given)
    for _ in range(500):
        at = rng.randrange(1, len(content))
        with suppress(ValueError):
            assert decode_column(content[:at] + rng.randbytes(1) + content[at + rng.randrange(3) :]) == given


@pytest.mark.parametrize("metrics", [1, 300])
async def test_an_upload_writes_three_keys_and_the_end_of_a_run_merges_them(md, metrics):
    async with md.execution("Train") as run:
        before = await md.revision()
        run.log_metrics({f"m{number}": 1.0 for number in range(metrics)})
        await run.flush()
        assert len(await md.store.range(md.keys.prefix, changed_since=before).all()) == 3
    assert (len(await stored(md, md.keys.columns)), await stored(md, md.keys.rows)) == (metrics, [])


async def test_a_run_that_never_ends_has_a_bounded_tail_and_small_points(md):
    mlflow, rng = MlflowStore(md, ""), random.Random(1)
    run_id = (await mlflow.runs.create("0")).info.run_id
    for step in range(460):
        batch = [Metric(f"m{number}", rng.random(), 1000 * step + rng.randrange(99), step) for number in range(20)]
        await mlflow.logger.log_batch(run_id, batch)
    await md.backend.merger.wait()
    assert len(await stored(md, md.keys.rows)) <= 460 - 443
    run = await mlflow.runs.resolve(run_id)
    assert 7 < await md.backend.point_space.size(run.id, await md.revision()) / (460 * 20) < 12


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.usefixtures("small")
async def test_points_in_any_order_read_the_same_through_migration_merges_and_truncation(md, seed):
    rng, run, other = random.Random(seed), await md.put_execution("Train"), AsyncMetadata(md.store)
    name, logged = rng.choice(["loss", "long" * 30]), []
    await to_layout_2(md.store, md.keys)
    for turn in range(45):
        batch = [Point(rng.randrange(-9, 9) * 1000, rng.random()) for _ in range(rng.randrange(1, 9))]
        await (write_chunks(md, run.id, name, batch) if turn <= 10 else md.log_metrics(run, {name: batch}))
        logged = sorted(logged + batch, key=by_step)
        if turn == 10:
            assert not await stored(md, md.keys.rows) + await stored(md, md.keys.columns)
        elif turn == 11:
            assert not await stored(md, md.keys.metrics)
        elif turn in {15, 35, 20 + seed}:
            await md.backend.truncator.truncate(run.id, 4000, 0)
            logged = [point for point in logged if point.step < 4000]
        first, last = sorted(rng.randrange(-9, 9) * 1000 for _ in range(2))
        assert await read(other, run, name) == logged
        assert await read(md, run, name, first=first, last=last) == [p for p in logged if first <= p.step < last]
        summary = (await other.summaries([run]))[run.id][name]
        assert (summary.last, summary.min) == (logged[-1].value, min(point.value for point in logged))
        assert (await CurveCache().draw(md, run.id, name, revision=await md.revision())).points == len(logged)


async def test_searches_see_unmerged_values_whatever_their_plan_and_after_compaction(md):
    rng, latest = random.Random(1), {}
    runs = [(await md.put_execution("Train")).id for _ in range(90)]
    for step in range(5):
        await md.backend.merger.merge_all()
        for run in rng.sample(runs, 8) if step else runs:
            latest[run] = rng.random() if not step else rng.choice([-1, 1]) * (step + rng.random())
            await md.log_metrics(run, {"loss": [(step, latest[run])]})
        if step == 3:
            await md.store.compact(await md.revision())
        low = sorted(run for run in runs if latest[run] < 0.02)
        for client in (md, AsyncMetadata(md.store)):
            for order in ("name", "id", "created"):
                assert [run.id for run in await client.find("Train", "metrics.loss < 0.02", order_by=order)] == low
            best = await client.find("Train", order_by="metrics.loss", limit=5)
            assert [run.id for run in best] == sorted(runs, key=latest.get)[:5]
            await client.columns.wait_loaded()


async def test_mlflow_skips_a_repeated_point_wherever_it_is_stored(md):
    mlflow = MlflowStore(md, "")
    run_id = (await mlflow.runs.create("0")).info.run_id
    other, sent = AsyncMetadata(md.store), [Metric("loss", 0.0, 5, 1)]
    await to_layout_2(md.store, md.keys)
    await write_chunks(md, (await mlflow.runs.resolve(run_id)).id, "loss", [Point(1, 0.0, 5)], MLFLOW_WRITER)
    await mlflow.logger.log_batch(run_id, sent)
    for change in (other.revision, other.backend.merger.merge_all):
        sent.append(Metric("loss", -float(len(sent)), 5, 1))
        await mlflow.logger.log_batch(run_id, sent[-1:])
        await change()
        await asyncio.gather(*(mlflow.logger.log_batch(run_id, [metric]) for metric in sent))
        assert (await mlflow.history.page(run_id, "loss"))[0] == sent[::-1]
        assert (await mlflow.reader.get(run_id)).data.metrics == sent[:1]


@pytest.mark.usefixtures("small")
async def test_a_plot_keeps_spikes_and_reads_no_more_of_a_longer_curve(md):
    run, meter, records = await md.put_execution("Train"), Meter(), []
    spikes = {33: 50.0, 34: math.nan, 71: -50.0}
    meter.attach(md.store)
    for first, last in ((0, 100), (100, 996)):
        with meter.elsewhere():
            await md.log_metrics(run, {"loss": [(step, spikes.get(step, 1.0)) for step in range(first, last)]})
            await md.backend.merger.merge_all()
            await md.backend.merger.wait()
        with meter.measure() as cost:
            plot = await CurveCache().draw(md, run.id, "loss", revision=await md.revision(), smoothing=0.5)
        records.append(cost.records)
        assert {(0, 1), (33, 50), (71, -50), (last - 1, 1)} <= set(zip(plot.steps, plot.values, strict=True))
        assert (plot.points, plot.non_finite, plot.smooth[-1]) == (last, 1, pytest.approx(1, abs=0.01))
    assert records == [3, 3]
    with meter.measure() as cost:
        assert len(await read(md, run, "loss", first=500, last=503)) == 3
    assert cost.requests <= 6


async def test_a_large_result_is_packed_and_gives_the_same_frame(md, monkeypatch):
    run = await md.put_execution("Train")
    await md.log_metrics(run, {"a": [(0, 1.0, 5), (1, 2.0, 6)], "b": [(7, 3.0)]})
    plain = await md.curves([run])
    monkeypatch.setattr(points, "UNPACKED_POINTS_MAX", 2)
    packed = await md.curves([run])
    rows = [[run.id, "a", 0, 1.0, 5], [run.id, "a", 1, 2.0, 6], [run.id, "b", 7, 3.0, 0]]
    assert packed.to_pandas().to_numpy().tolist() == plain.to_pandas().to_numpy().tolist() == rows
    assert [curve.steps.itemsize for curve in list.__iter__(packed)] == [8, 8]  # still in arrays
    assert type(packed[0].points) is tuple
    assert packed.to_pandas().to_numpy().tolist() == rows


USES_OF_CURVES = {
    "json": msgspec.json.encode,
    "sorted json": lambda curves: msgspec.json.encode(curves, order="deterministic"),
    "nested msgpack": lambda curves: msgspec.msgpack.encode({"curves": curves}),
    "builtins": lambda curves: json.dumps(msgspec.to_builtins(curves)),
    "json module": lambda curves: json.dumps(curves, default=msgspec.structs.astuple),
    "convert": lambda curves: msgspec.convert(curves, list[Curve]),
    "pickle": lambda curves: pickle.loads(pickle.dumps(curves)),
    "deepcopy": copy.deepcopy,
    "list": lambda curves: (isinstance(curves, list), len(curves), [*curves]),
    "last": itemgetter(-1),
    "slice": itemgetter(slice(None, None, -1)),
    "pop": methodcaller("pop"),
    "reversed": lambda curves: [*reversed(curves)],
    "copy": methodcaller("copy"),
    "add": lambda curves: curves + curves,
    "add to a list": lambda curves: add([], curves),
    "multiply": lambda curves: 2 * curves,
    "sort": lambda curves: (curves.sort(key=lambda curve: msgspec.structs.astuple(curve)[1], reverse=True), [*curves]),
}


async def test_packed_curves_behave_like_a_list_of_curves(md, monkeypatch):
    run = await md.put_execution("Train")
    await md.log_metrics(run, {"a": [(0, 1.0, 5), (1, 2.0, 6)], "b": [(7, 3.0)]})
    plain = list(await md.curves([run]))
    monkeypatch.setattr(points, "UNPACKED_POINTS_MAX", 2)
    searches = {
        "equal": lambda curves: curves == plain,
        "unequal": lambda curves: plain != curves,
        "in": lambda curves: plain[1] in curves,
        "index": methodcaller("index", plain[1]),
    }
    for name, use in (USES_OF_CURVES | searches).items():
        result, expected = use(await md.curves([run])), use(list(plain))
        assert (result, repr(result)) == (expected, repr(expected)), name


@pytest.mark.usefixtures("small")
async def test_the_checker_misses_no_lost_record_and_deletion_leaves_none(md):
    run, keys = await md.put_execution("Train"), md.keys
    await md.log_metrics(run, {"loss": [(step, 1.0) for step in range(40)]})
    await md.backend.merger.merge_all()
    await md.log_metrics(run, {"loss": [(40, 1.0)]})
    prefixes = (keys.rows, keys.tails, keys.columns, keys.envelopes, keys.summaries)
    for prefix in prefixes:
        item = (await stored(md, prefix))[0]
        await md.store.put(item.key, b"damaged")
        assert (await check(md.store)).count
        await md.store.delete(item.key)
        assert (await check(md.store)).count or prefix == keys.envelopes
        await md.store.put(item.key, item.value)
    assert set(map(type, await md.backend.point_space.deletions(run.id, await md.revision()))) == {Delete, DeleteRange}
    await md.delete(run)
    assert not [item for prefix in (*prefixes, keys.values, keys.cursors) for item in await stored(md, prefix)]


@pytest.mark.usefixtures("small")
async def test_mlflow_samples_a_long_history_from_its_envelope(md, monkeypatch):
    monkeypatch.setattr("synod.metadata.mlflow.api.history.SEGMENT_POINTS", 100)
    mlflow, meter = MlflowStore(md, ""), Meter()
    run_id = (await mlflow.runs.create("0")).info.run_id
    await mlflow.logger.log_batch(run_id, [Metric("loss", 1.0, step, step) for step in range(512)])
    await mlflow.runs.update(run_id, "FINISHED", None, None)
    meter.attach(md.store)
    with meter.measure() as cost:
        sample = await mlflow.history.sample([run_id], "loss", 4, None, None)
    assert ([metric.step for metric in sample], cost.records) == ([0, 160, 320, 511], 3)
    assert len(await mlflow.history.sample([run_id], "loss", 100, None, None)) == 100


async def test_a_cached_tail_is_extended_by_the_new_rows_also_after_compaction(md):
    run, meter = await md.put_execution("Train"), Meter()
    meter.attach(md.store)
    for step in range(9):
        await md.log_metrics(run, {"a": [(step, step / 3)], "b": [(step, -1.0)]})
        if step == 6:
            await md.store.compact(await md.revision())
        with meter.measure() as cost:
            assert await read(md, run, "a") == [Point(at, at / 3) for at in range(step + 1)]
    assert cost.records == 3  # the counter, the oldest row and the new one


async def test_summaries_of_more_live_runs_than_the_row_cache_holds_read_only_new_rows(md, monkeypatch):
    monkeypatch.setattr("synod.metadata.metrics.rows.CACHED_POINTS_MAX", 10)
    runs, meter, revisions = [(await md.put_execution("Train")).id for _ in range(3)], Meter(), []
    meter.attach(md.store)
    for step in range(9):
        for run in runs:
            await md.log_metrics(run, {"loss": [(step, abs(step - 3))]})
        revisions.append(await md.revision())
        with meter.measure() as cost:
            summaries = await md.summaries(runs)
        assert summaries == await AsyncMetadata(md.store).summaries(runs)
    assert cost.records == 3 * len(runs)  # each counter, oldest row and new row
    assert (await md.summaries(runs, at=revisions[1]))[runs[0]]["loss"].min == 2
    await md.backend.truncator.truncate(runs[1], 2, 0)
    await md.log_metrics(runs[1], {"loss": [(2, 7.0)]})
    assert await md.summaries(runs) == await AsyncMetadata(md.store).summaries(runs)


async def test_a_long_merge_at_the_end_of_a_run_is_no_stalled_upload(md, monkeypatch):
    monkeypatch.setattr(merger, "METRICS_AT_ONCE", 1)
    fetch_all, end, ended, seen = md.backend.db.fetch_all, EndWriter._end, asyncio.Future(), []

    async def note_end(writer, *arguments):
        await end(writer, *arguments)
        ended.set_result(writer._progress)

    async def fetch_after_end(keys, revision):
        if keys and keys[0].startswith(md.keys.summaries):
            seen.append((await ended).committed_at)
        return await fetch_all(keys, revision)

    monkeypatch.setattr(EndWriter, "_end", note_end)
    monkeypatch.setattr(md.backend.db, "fetch_all", fetch_after_end)
    async with md.execution("Train") as run:
        run.log_metrics({"a": 1.0, "b": 2.0, "c": 3.0})
    assert len(set(seen)) == 3


@pytest.mark.parametrize("error", [PermissionDenied, StorageFull])
async def test_a_client_that_cannot_write_reads_and_reaps_beside_unmerged_points(md, monkeypatch, error):
    run = await md.put_execution("Train")
    await md.log_metrics(run, {"loss": [(0, 1.0)]})
    monkeypatch.setattr(md.backend.db, "execute", AsyncMock(side_effect=error("refused")))
    assert await md.reap() == []
    assert await read(md, run, "loss") == [Point(0, 1.0)]
    assert len(await md.find("Train", "metrics.loss = 1")) == 1


def test_row_keys_are_short_and_in_the_order_of_their_writer():
    keys = Keys("md/")
    ordered = [keys.row(1, 7, sequence, part) for sequence in (0, 1, 255, 256, 2**63 - 1) for part in (0, 2)]
    assert (sorted(set(ordered)), set(map(keys.row_writer, ordered))) == (ordered, {7})
    assert len(keys.row(1, 7, 5000, 0)) == 34


async def test_repeated_names_are_stored_once_and_go_with_their_run(md):
    rng = random.Random(1)
    names = [rng.randbytes(20).hex() for _ in range(20)]
    prefix = md.keys.prefix.decode()
    async with md.execution("Train") as run:
        for step in range(20):
            run.log_metrics(dict.fromkeys(names, step / 7), step)
            await run.flush()
        rows, (name_list,) = await stored(md, md.keys.rows), await stored(md, md.keys.name_lists)
        assert 5 * len(rows[-1].value) < len(rows[0].value)
        other = AsyncMetadata(md.store, prefix=prefix)
        assert [point.value for point in await read(other, run.id, names[7])] == [step / 7 for step in range(20)]
        assert not (await check(md.store, prefix=prefix)).faults
        await md.store.delete(name_list.key)
        assert "cannot be read" in (await check(md.store, prefix=prefix)).faults[0]
        await md.store.put(name_list.key, name_list.value)
    await md.delete(run.id)
    assert not await stored(md, md.keys.name_lists)


async def test_the_index_entries_of_numbers_are_those_of_any_value(md):
    numbers = [("min:é", value) for value in (-math.inf, -1.5, -0.0, 5e-324, math.inf)]
    expected = [md.keys.value_entry(field, value, 2**50 + 3, 2**64 - 3) for field, value in numbers]
    assert md.keys.number_entries(numbers, 2**50 + 3, 2**64 - 3) == expected
