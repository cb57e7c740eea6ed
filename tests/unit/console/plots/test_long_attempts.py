"""The curves of attempts and shared beginnings that are too long to read whole."""

import random

import pytest

from synod.console.plots import history_curves
from synod.metadata.metrics import columns, envelopes
from synod.metadata.runs.attempts.forks import link_to_source
from synod.metadata.runs.lifecycle.records import Fork


@pytest.fixture(autouse=True)
def _small_columns(monkeypatch):
    monkeypatch.setattr(columns, "COLUMN_POINTS", 128)
    monkeypatch.setattr(envelopes, "BUCKETS_MAX", 32)
    monkeypatch.setattr(history_curves, "EXACT_POINTS_MAX", 200)


async def log(md, run, steps, rng):
    await md.log_metrics(run.id, {"loss": [(step, rng.random()) for step in steps]})
    await md.backend.merger.merge_all()


async def fork_of(md, source, step):
    async with md.execution("synod.run") as fork:
        tags, _ = await link_to_source(md.backend, Fork(source=source.id, step=step))
        await md.tag(fork.id, tags)
    return fork


async def assert_drawn(console, query, points):
    (plot,) = (await console.get(f"/curves.json?metric=loss&{query}")).json()["plots"]
    assert [curve["points"] for curve in plot["curves"]] == ([len(points)] if points else [])
    for curve in plot["curves"]:
        assert curve["steps"] == sorted(curve["steps"])
        assert (curve["steps"][0], curve["steps"][-1]) == (points[0].step, points[-1].step)
        assert max(curve["values"]) == max(point.value for point in points)
        assert set(zip(curve["steps"], curve["values"], strict=True)) <= {(each.step, each.value) for each in points}


async def test_a_long_source_is_drawn_from_its_outline(console, monkeypatch):
    md, decoded, decode = console.md, [], columns.decode_column
    async with md.execution("synod.run") as source:
        await log(md, source, range(10_000), random.Random(0))
    fork = await fork_of(md, source, 9000)
    points = (await md.attempt_metrics(source.id, 1))["loss"]
    monkeypatch.setattr(columns, "decode_column", lambda *given: decoded.append(given) or decode(*given))
    await assert_drawn(console, f"runs={fork.id}&forks={fork.id}&shared=1", points[:9000])
    await assert_drawn(console, f"runs={source.id}&attempt=all", points)
    assert 0 < len(decoded) <= 12  # of 79 for each


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(4))
async def test_the_console_draws_the_points_that_python_returns(console, seed):
    md, rng, forks = console.md, random.Random(seed), []
    async with md.execution("synod.run") as run:
        await log(md, run, sorted(rng.choices(range(2000), k=1500)), rng)
        await log(md, run, range(700, 700 + 40 * seed), rng)  # its buckets overlap others
    for step in (rng.randrange(2000), None if seed % 2 else rng.randrange(2000)):
        forks.append(await fork_of(md, run, rng.randrange(2500)))
        async with md.resume(run.id, step=step, reopen=True) as again:
            await again.log(step or 5, {"loss": 2.0})
            await log(md, run, range(step or 0, 2500, 2), rng)
    await log(md, forks[0], range(1000, 2000), rng)
    forks += [await fork_of(md, run, 2400), await fork_of(md, forks[0], 1900)]
    expected = {f"runs={run.id}&attempt={number}": await md.attempt_metrics(run.id, number) for number in (1, 2, 3)}
    expected |= {f"runs={each.id}&forks={each.id}&shared=1": await md.shared_metrics(each.id) for each in forks}
    for query, metrics in expected.items():
        points = sorted(metrics.get("loss", []), key=columns.by_step)
        await assert_drawn(console, query, points)
        await assert_drawn(console, f"{query}&zoom=650,1200", [each for each in points if 650 <= each.step <= 1200])
