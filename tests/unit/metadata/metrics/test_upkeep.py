"""Tail summaries, and what a run's own upkeep costs, as counts."""

import asyncio
import math
import random
import zlib

import pytest

from synod.metadata import AsyncMetadata, Point
from synod.metadata.maintenance.check import check
from synod.metadata.metrics import merger, rows, tail_summaries
from synod.metadata.metrics.summaries import WriterSummary
from synod.metadata.metrics.tail_summaries import decode_tail_summary
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric
from tests.support.marks import slow
from tests.support.rounds import Meter
from tests.unit.metadata.metrics.columns_support import stored

pytestmark = pytest.mark.heavy

SAMPLE = bytes.fromhex(
    "0178019b348d872ded88426e8a7e90be012a30d4ff0f01ff180cd88f28e257c2c86dd0b82427bfb8783698643d6dff80010c"
    "78e02c06048b6d3242011b1b0078f52b76"
)
"""A tail summary of format 1."""


@pytest.fixture
def often(monkeypatch):
    """A tail summary for every five or six uploads."""
    monkeypatch.setattr(tail_summaries, "SUMMARY_WEIGHT", 100)


async def writer_of(md, through):
    """Create a run, and return its id and a function that uploads one step."""
    if through == "native":
        run = (await md.put_execution("Train")).id
        return run, lambda step, values: md.log_metrics(run, {name: [(step, values[name])] for name in values})
    mlflow = MlflowStore(md, "")
    run_id = (await mlflow.runs.create("0")).info.run_id

    def upload(step, values):
        return mlflow.logger.log_batch(run_id, [Metric(name, values[name], 1 + abs(step), step) for name in values])

    return await mlflow.runs.identify(run_id), upload


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("through", ["native", "mlflow"])
async def test_a_new_client_reads_no_more_of_a_longer_live_run(md, through):
    (run, upload), meter, records = await writer_of(md, through), Meter(), []
    meter.attach(md.store)
    for step in range(60):
        with meter.elsewhere():
            await upload(step, {"loss": 1 / (step + 1), "acc": step})
            await md.backend.merger.wait()
        if step % 10 == 9:
            with meter.measure() as cost:
                loss = (await AsyncMetadata(md.store).summaries([run]))[run]["loss"]
            assert (loss.last, loss.step, loss.max) == (1 / (step + 1), step, 1)
            records.append(cost.records)
    assert max(records) <= 12, records
    assert (md.backend.merger.counts.summaries, len(await stored(md, md.keys.rows))) == (10, 60)
    await md.backend.merger.merge_all()
    assert not await stored(md, md.keys.name_lists)


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("seed", range(2))
async def test_summaries_are_exact_with_several_writers_merges_and_resumes(md, seed):
    rng, (run, upload) = random.Random(seed), await writer_of(md, "mlflow")
    ranks, reader, logged = [AsyncMetadata(md.store) for _ in range(2)], AsyncMetadata(md.store), []
    for turn in range(50):
        point = Point(rng.randrange(turn + 1), rng.choice([math.nan, rng.random(), rng.random()]))
        if rng.random() < 0.3:
            point = Point(point.step, rng.random())
            await upload(point.step, {"loss": point.value})
        else:
            await rng.choice(ranks).log_metrics(run, {"loss": [point]})
        logged.append(point)
        if turn == 20:
            await md.backend.merger.merge_all()
        elif turn == 35:
            await md.revision()  # as a resume has, by its own write
            await md.backend.truncator.truncate(run, 15, 0)
            logged = [point for point in logged if point.step < 15]
        numbers = [point.value for point in logged if not math.isnan(point.value)]
        last = max(reversed(logged), key=lambda point: point.step)
        expected = last.step, last.value, min(numbers, default=None), max(numbers, default=None)
        for client in (AsyncMetadata(md.store), reader)[: 1 + (turn % 3 == 0)]:
            found = (await client.summaries([run]))[run]["loss"]
            assert repr((found.step, found.last, found.min, found.max)) == repr(expected)
    for client in ranks:
        await client.backend.merger.wait()
    assert sum(client.backend.merger.counts.summaries for client in (md, *ranks)) >= 3


@pytest.mark.usefixtures("often")
async def test_a_damaged_tail_summary_is_ignored_a_wrong_one_is_found_and_a_late_one_is_not_stored(md):
    (run, upload), key = await writer_of(md, "native"), md.keys.tail_summary
    for step in range(7):
        await upload(step, {"loss": 0.5})
        await md.backend.merger.wait()
    expected, (item,) = await md.summaries([run]), await stored(md, key(run))
    for content in (b"", b"\x02" + item.value[1:], item.value[:-3]):
        await md.store.put(key(run), content)
        assert await AsyncMetadata(md.store).summaries([run]) == expected
    wrong = zlib.decompress(item.value[1:]).replace(b"\xcb\x3f\xe0", b"\xcb\x3f\xf0")
    await md.store.put(key(run), b"\x01" + zlib.compress(wrong))
    assert "does not match its rows" in (await check(md.store)).faults[0]
    await md.backend.merger.merge_all()
    assert not await md.backend.summaries.tail_summaries.write(run, decode_tail_summary(item.value, WriterSummary))
    assert not await stored(md, key(run))


def test_the_stored_format_is_read_and_no_damage_raises():
    summary = decode_tail_summary(SAMPLE, WriterSummary)
    assert (summary.extent.rows, summary.metrics["loss"].latest) == (6, Point(5, 0.5, 6))
    rng, content = random.Random(1), zlib.decompress(SAMPLE[1:])
    for _ in range(300):
        at = rng.randrange(len(content))
        damaged = content[:at] + rng.randbytes(1) + content[at + rng.randrange(3) :]
        found = decode_tail_summary(b"\x01" + zlib.compress(damaged), WriterSummary)
        assert found is None or isinstance(found.extent.weight, int)


@pytest.mark.parametrize("through", ["native", "mlflow"])
async def test_the_tail_of_a_wide_run_grows_with_its_width(md, monkeypatch, through):
    monkeypatch.setattr(merger, "TAIL_WEIGHT", 256)
    monkeypatch.setattr(merger, "WIDE_METRICS", 16)
    monkeypatch.setattr(tail_summaries, "SUMMARY_WEIGHT", 128)
    run, upload = await writer_of(md, through)
    for step in range(24):
        for part in range(4):  # no single upload shows how wide the run is
            await upload(step, {f"m{part}.{number}": 1.0 for number in range(16)})
            await md.backend.merger.wait()
    counts = md.backend.merger.counts
    assert (counts.uploads, counts.merges) == (96, 3)  # 96 rows of weight 36, merged at four times 256
    assert len(await md.metric_names(run)) == 64


@pytest.mark.parametrize("scale", [10, slow(1)])
async def test_a_point_under_ten_thousand_names_costs_at_most_three_times_one_under_a_hundred(md, monkeypatch, scale):
    """Counts the points uploaded and merged. An operation or a record read takes about ten times their CPU time.

    ``scale`` divides the numbers of names and points, and the limits that they must reach.
    """
    for module, name in (
        (merger, "TAIL_WEIGHT"),
        (merger, "WIDE_METRICS"),
        (merger, "MERGE_POINTS_MAX"),
        (rows, "DECODED_POINTS_MAX"),
        (tail_summaries, "SUMMARY_WEIGHT"),
    ):
        monkeypatch.setattr(module, name, getattr(module, name) // scale)
    wide, points = 10_000 // scale, 140_000 // scale
    store, costs, operations = md.store, [], [0]
    execute, read = store.execute, store.read

    async def count_writes(operation, **options):
        operations[0] += len(getattr(operation, "then", ())) or 1
        return await execute(operation, **options)

    async def count_reads(operation, **options):
        result = await read(operation, **options)
        operations[0] += 1 + len(getattr(result, "items", ()))
        return result

    store.execute, store.read = count_writes, count_reads
    for names in (100 // scale, wide):
        client, operations[0] = AsyncMetadata(store), 0
        async with client.execution("Train", ttl_s=600) as run:
            for step in range(points // names):
                run.log_metrics({f"layer_{number}": step / 7 for number in range(names)}, step)
                if (step + 1) * names % wide == 0:
                    await run.flush()
        counts = client.backend.merger.counts
        costs.append(points + counts.merged_points + 10 * operations[0])
    assert (counts.merges, counts.merged_metrics) == (1, wide)
    assert operations[0] < 5.1 * wide  # a column, a summary and three index entries for each metric
    assert costs[1] <= 3 * costs[0]


@pytest.mark.usefixtures("often")
@pytest.mark.parametrize("through", ["native", "mlflow"])
async def test_a_read_of_one_metric_seldom_summarizes_the_others(md, through, monkeypatch):
    (run, upload), reader, summarized = await writer_of(md, through), AsyncMetadata(md.store), []
    tails = reader.backend.summaries.tail_summaries
    add_rows = tails._add_rows
    monkeypatch.setattr(tails, "_add_rows", lambda *given: summarized.append(given[1]) or add_rows(*given))
    for step in range(24):
        await upload(step, {"loss": -step, "acc": step} | ({"rare": step} if step % 7 == 3 else {}))
        await md.backend.merger.wait()
        names = [("loss", "rare", "missing")[step % 3]]
        whole = (await AsyncMetadata(md.store).summaries([run]))[run]
        assert (await reader.summaries([run], names=names))[run] == {key: whole[key] for key in names if key in whole}
    assert 0 < summarized.count("acc") <= 4
    assert (await reader.summaries([run]))[run] == whole


async def test_catching_up_on_a_hundred_live_runs_takes_no_more_round_trips_than_on_ten(md, monkeypatch):
    monkeypatch.setattr(merger, "IDLE_TAILS_MAX", 1000)
    writers, reader, meter = [await writer_of(md, "native") for _ in range(100)], AsyncMetadata(md.store), Meter()
    runs, trips = [run for run, _ in writers], []
    for step in range(5):
        await reader.summaries(runs if step == 4 else [])
        await asyncio.gather(*(upload(step, {"loss": step}) for _, upload in writers))
    meter.attach(md.store)
    for some in (runs[:10], runs[10:]):
        with meter.measure() as cost:
            assert [each["loss"].last for each in (await reader.summaries(some)).values()] == [4] * len(some)
        trips.append(cost.trips)
    assert trips[1] == trips[0]
