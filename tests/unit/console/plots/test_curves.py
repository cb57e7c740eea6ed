"""Downsampling, smoothing and incremental refresh of metric curves."""

import math
import random

import pytest

from synod.console.plots.curves import DRAWN_MAX, downsample, draw, moving_average

pytestmark = pytest.mark.heavy


def test_a_short_curve_is_drawn_whole():
    assert downsample([3.0, 1.0, 2.0], 10) == [0, 1, 2]


@pytest.mark.parametrize("seed", range(5))
def test_downsampling_keeps_the_ends_and_the_extremes(seed):
    chance = random.Random(seed)
    values = [chance.gauss(0, 1) for _ in range(50_000)]
    peak, valley = chance.sample(range(50_000), 2)
    values[peak], values[valley] = 100.0, -100.0
    kept = downsample(values, 2000)
    assert {0, peak, valley, 49_999} <= set(kept)
    assert len(kept) <= 2000
    assert kept == sorted(set(kept))


def test_non_finite_values_are_gaps_and_are_counted():
    values = [1.0, math.nan, math.inf, 2.0]
    drawn = draw([0, 1, 2, 3], [0] * 4, values, 0.5)
    assert drawn.values == [1.0, None, None, 2.0]
    assert drawn.non_finite == 2
    assert drawn.smooth[1:3] == [None, None]
    assert 1.0 < drawn.smooth[3] < 2.0


def test_a_long_curve_of_nothing_but_nan_can_be_drawn():
    assert set(draw(range(10_000), [0] * 10_000, [math.nan] * 10_000, 0.0).values) == {None}


def test_smoothing_begins_at_the_first_value_and_leaves_a_constant_alone():
    assert moving_average([5.0] * 4, 0.9) == pytest.approx([5.0] * 4)


async def test_a_cached_curve_picks_up_new_and_corrected_points(console):
    await console.md.define_type("Train", kind="execution")
    run = await console.md.put_execution("Train")

    async def drawn():
        answer = await console.get(f"/curves.json?runs={run.id}&metric=loss")
        (plot,) = answer.json()["plots"]
        return dict(zip(plot["curves"][0]["steps"], plot["curves"][0]["values"], strict=True))

    await console.md.log_metrics(run, {"loss": [(step, 1.0) for step in range(5000)]})
    first = await drawn()
    assert len(first) <= DRAWN_MAX
    assert max(first) == 4999
    await console.md.log_metrics(run, {"loss": [(5000, 7.0)]})
    assert (await drawn())[5000] == 7.0
    await console.md.log_metrics(run, {"loss": [(100, -9.0)]})
    assert -9.0 in (await drawn()).values()


@pytest.mark.parametrize("steps", [[-1], [-1, 0, 1], [-(2**48) + 1, -5000, 7]])
async def test_a_curve_with_negative_steps_is_drawn_alone_and_as_a_mean(console, steps):
    await console.md.define_type("Train", kind="execution")
    run = await console.md.put_execution("Train")
    for step in reversed(steps):
        await console.md.log_metrics(run, {"loss": [(step, 1.0)]})
        for page in (f"/curves.json?runs={run.id}", "/means.json?group=name"):
            (plot,) = (await console.get(f"{page}&metric=loss")).json()["plots"]
            assert plot["curves"][0]["steps"] == steps[steps.index(step) :]


@pytest.mark.parametrize("count", [10_000, 30_000])
@pytest.mark.parametrize("axis", ["steps", "positions"])
async def test_a_spike_stays_in_place_and_zooming_shows_every_point(console, count, axis):
    api = "/api/2.0/mlflow/runs"
    run_id = (await console.post(f"{api}/create", json={"experiment_id": "0"})).json()["run"]["info"]["run_id"]
    for first in range(0, count, 1000):
        points = [
            {
                "key": "m",
                "value": 9 if at == 7000 else 1 / (at + 1),
                "timestamp": at + 1,
                "step": at * (axis == "steps"),
            }
            for at in range(first, first + 1000)
        ]
        await console.post(f"{api}/log-batch", json={"run_id": run_id, "metrics": points})
    await console.post(f"{api}/update", json={"run_id": run_id, "status": "FINISHED"})
    url = f"/curves.json?runs={(await console.md.by_external_id(run_id)).id}"

    async def drawn(source):
        return (await console.get(f"{source}&metric=m")).json()["plots"][0]["curves"]

    (whole,), (detail,) = await drawn(url), await drawn(f"{url}&zoom=7001,7500&smoothing=0.5")
    assert (whole[axis][whole["values"].index(9)], whole[axis][-1]) == (7000, count - 1)
    assert detail[axis] == list(range(7001, 7501))
    assert detail["smooth"][0] == pytest.approx(9 / 4, abs=0.01)
    assert await drawn(f"{url}&zoom=-9,-1") == []
    assert (await drawn("/means.json?group=name"))[0]["steps"][-1] > 0.99 * count
    assert (await console.get(f"{url}&zoom=2,1")).status_code == 400
