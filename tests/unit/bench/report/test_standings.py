"""The error rates of a ranking, on seeded synthetic results with the kinds of noise that real runs have."""

import math
from random import Random
from statistics import fmean

import pytest

from bench.report.significance import MEAN_LATENCY, THROUGHPUT, Contrast, Doubt, Metric
from bench.report.standings import rank_points
from bench.report.views import PointView, paired_ratio
from bench.results import Deployment, RunResult, RunVerdict, Summary

TRIALS = 200

NOISES = {
    "quiet": {"deviations": [0.01] * 5},
    "shifted runs": {"deviations": [0.1] * 5},
    "shifted repetitions": {"deviations": [0.03] * 5, "shared": 0.2},
    "slow outliers": {"deviations": [0.03] * 5, "outliers": 0.15},
    "one noisy target": {"deviations": [0.2, 0.02, 0.02, 0.02, 0.02]},
    "two repetitions": {"deviations": [0.1] * 5, "repetitions": 2},
}


def point_of(label, latencies_ms):
    fields = {"deployment": Deployment(target="synod", label=label), "verdict": RunVerdict(answer="ok")}
    summaries = [Summary(operations=500, mean_ms=ms, throughput=1e3 / ms) for ms in latencies_ms]
    runs = [
        RunResult(id="", experiment="x", repetition=repetition, summary=summary, **fields)
        for repetition, summary in enumerate(summaries)
    ]
    return PointView(label=label, value="", runs=runs)


def standings_of(latencies_ms, metric=MEAN_LATENCY):
    entries = rank_points([point_of(str(index), each) for index, each in enumerate(latencies_ms)], metric).entries
    return [entry.standing for entry in sorted(entries, key=lambda entry: entry.point.label)]


def trials(means_ms, deviations, shared=0.0, outliers=0.0, repetitions=3):
    """Yield the standings of each trial. Noise shifts whole runs, and ``shared`` noise whole repetitions."""
    random = Random(1)

    def factor(shift, deviation):
        return math.exp(random.gauss(shift - deviation**2 / 2, deviation)) * (1 + 0.5 * (random.random() < outliers))

    for _ in range(TRIALS):
        shifts = [random.gauss(0, shared) for _ in range(repetitions)]
        targets = zip(means_ms, deviations, strict=True)
        yield standings_of([[ms * factor(shift, deviation) for shift in shifts] for ms, deviation in targets])


@pytest.mark.parametrize("noise", NOISES)
def test_five_equal_targets_seldom_have_a_winner(noise):
    assert sum("best" in each for each in trials([40] * 5, **NOISES[noise])) <= 0.05 * TRIALS


@pytest.mark.parametrize("noise", NOISES)
def test_a_much_worse_target_is_not_marked_as_equal(noise):
    assert sum(each[0] in {"best", "equal"} for each in trials([52, 40, 40, 40, 40], **NOISES[noise])) <= 0.01 * TRIALS


@pytest.mark.parametrize("count", [2, 5])
def test_equal_targets_are_marked_so_on_a_quiet_machine(count):
    assert sum(each.count("equal") for each in trials([40] * count, [0.01] * count)) >= 0.8 * count * TRIALS


@pytest.mark.parametrize("means_ms", [[9, 29], [9, 29, 30, 30, 53]], ids=["demo", "make bench"])
def test_the_winner_for_serving_is_named_despite_noise(means_ms):
    assert sum(each[0] == "best" for each in trials(means_ms, [0.15] * len(means_ms))) >= 0.95 * TRIALS


@pytest.mark.parametrize("metric", [MEAN_LATENCY, THROUGHPUT])
@pytest.mark.parametrize(
    ("latencies_ms", "expected"),
    [
        ([[40], [40], [400]], "undecided undecided undecided"),
        ([[40] * 3, [41] * 3, [48] * 3], "equal equal worse"),
        ([[39, 40, 39], [30, 49, 90], [48, 48, 49]], "undecided undecided worse"),
        ([[40] * 3, [40.5, 41.5, 42.5]], "equal undecided"),
        ([[10, 20, 40], [12, 24, 48]], "best worse"),
    ],
    ids=["one run", "precise", "a wild target hides no other", "at least as good", "paired"],
)
def test_a_standing_claims_only_what_the_runs_show(latencies_ms, expected, metric):
    assert standings_of(latencies_ms, metric) == expected.split()


@pytest.mark.parametrize("sides", [([40, 40.2, 80], [40.1, 40.2]), ([40, 40.2, 76], [52, 52.2])])
def test_a_repetition_that_one_side_lacks_counts_towards_the_interval(sides):
    assert standings_of(sides) == ["undecided"] * 2
    assert standings_of(sides, Metric(lambda run: run.summary.mean_ms - 40)) == ["undecided"] * 2, "with a zero"
    ratio = paired_ratio(*map(point_of, "ab", sides), MEAN_LATENCY.of)
    assert ratio.mean == pytest.approx(fmean(sides[0]) / fmean(sides[1]))
    assert ratio.low < 0.5
    assert ratio.high > 2


def test_a_failed_repetition_hides_no_clear_lead():
    assert standings_of([[40, 41, 42], [80, 81]]) == ["best", "worse"]


def test_two_wild_runs_among_many_targets_are_undecided():
    assert standings_of([[10, 900], *[[40] * 3] * 14])[0] == "undecided"


def test_an_equal_target_is_as_good_as_the_worse_ones_too():
    latencies_ms = [[99, 100, 101], [103] * 3, [103.5, 106, 108.5]]

    def qualify(one, other, found):
        outcome = {"02": "better", "20": "worse", "01": "equal", "10": "equal"}.get(one.label + other.label)
        doubt = {"equal": Doubt.EQUAL, None: Doubt.NOISE}.get(outcome)
        return Contrast(outcome or "undecided", doubt, is_as_good=outcome in {"better", "equal"})

    standings = rank_points([*map(point_of, "012", latencies_ms)], MEAN_LATENCY, qualify=qualify)
    assert [entry.standing for entry in standings.entries] == ["equal", "undecided", "worse"]
    assert standings.doubt == Doubt.NOISE
