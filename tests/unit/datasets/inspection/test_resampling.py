"""Confidence intervals hold despite within-record dependence and repeated interim analyses."""

import numpy as np
import pytest

from synod.datasets.inspection import Correlation, annotated, inspect
from synod.datasets.inspection.measures import Sums
from synod.datasets.inspection.resampling import (
    AnalysisSchedule,
    bucket_edges,
    discoveries,
    jackknife,
    too_rare_to_wait_for,
)

pytestmark = pytest.mark.heavy

SYMBOLS = 10
SLOPES = np.linspace(-2, 2, 40)
TRUTH = 0.5 * SLOPES / np.sqrt(0.25 * SLOPES**2 + 2)
"""Of units that are a slope times the label, a number a record, and one a symbol, each as large as the others."""


def drawn(rng, records):
    """Return labels and units that are both correlated within each record."""
    often = np.where(rng.random(records) < 0.5, 0.9, 0.1)
    labels = rng.random((records, SYMBOLS)) < often[:, None]
    units = rng.normal(size=(records, 1, len(SLOPES))) + rng.normal(size=(records, SYMBOLS, len(SLOPES)))
    units += SLOPES * (labels[..., None] - 0.5)
    return units.reshape(-1, len(SLOPES)).astype(np.float32), labels.reshape(-1, 1).astype(np.uint8)


def missed(seed, *, mixed):
    """Return which units' true correlation fell outside the interval at any interim analysis."""
    rng = np.random.default_rng(seed)
    schedule = AnalysisSchedule.doubling(8, 1, 0.95)
    sums = Sums(Correlation().view, len(SLOPES), 1)
    found = np.zeros(len(SLOPES), np.bool_)
    for block in range(1, 9):
        units, labels = drawn(rng, 250)
        lengths = np.full(250, SYMBOLS)
        if mixed:
            # As if each symbol were an observation of its own.
            order = rng.permutation(len(units))
            units, labels, lengths = units[order], labels[order], np.ones(len(units), int)
        sums.add(units, labels, lengths, np.arange(1))
        if block in schedule.block_counts:
            scores = sums.scores(Correlation(), schedule, np.zeros(1, np.bool_), np.arange(1))
            found |= (scores.low[:, 0] > TRUTH) | (scores.high[:, 0] < TRUTH)
    return found


def test_the_intervals_of_all_analyses_have_the_stated_joint_coverage():
    assert np.mean([missed(seed, mixed=False) for seed in range(25)]) < 0.05


def test_resampling_symbols_would_be_overconfident():
    assert np.mean([missed(seed, mixed=True) for seed in range(5)]) > 0.2


def test_planted_units_are_found_and_no_more_than_a_twentieth_is_false():
    false, true = 0, 0
    for seed in range(20):
        rng = np.random.default_rng(seed)
        labels = rng.random((600, 4, 8)) < np.where(rng.random((600, 1, 8)) < 0.5, 0.8, 0.2)
        units = rng.normal(size=(600, 1, 40)) + rng.normal(size=(600, 4, 40))
        # The first three follow the first three hypotheses.
        units[..., :3] += 0.8 * labels[..., :3]
        given = annotated({str(number): labels[..., number] for number in range(8)})
        findings = inspect(
            lambda places, units=units: units[places[:, 0]], np.arange(600)[:, None], given, "correlation"
        )
        believed = findings.sheet("correlation").believed
        planted = np.zeros_like(believed)
        planted[range(3), range(3)] = True
        false += (believed & ~planted).sum()
        true += (believed & planted).sum()
    assert true == 60
    assert false / (false + true) < 0.05


def test_units_and_labels_that_are_rare_and_never_met_are_no_discovery():
    for seed in range(4):
        rng = np.random.default_rng(seed)
        labels = np.repeat(rng.random((1000, 1, 8)) < 0.04, 10, axis=1)
        active = np.repeat(rng.random((1000, 1, 30)) < 0.04, 10, axis=1)
        units = active * rng.exponential(size=active.shape)
        given = annotated({str(number): labels[..., number] for number in range(8)})
        sheet = inspect(
            lambda places, units=units: units[places[:, 0]], np.arange(1000)[:, None], given, "correlation"
        ).sheet("correlation")
        assert not sheet.believed.any()
        assert ((sheet.low <= 0) & (sheet.high >= 0)).mean() > 0.95


def test_the_jackknife_of_a_mean_is_its_standard_error():
    values = np.random.default_rng(0).normal(size=64)
    found = jackknife(lambda total, count: total / count, np.ones(64, np.bool_), values, np.ones(64))
    np.testing.assert_allclose(found.error, values.std(ddof=1) / 8)
    np.testing.assert_allclose(found.bias, 0, atol=1e-12)


def test_buckets_never_split_a_record():
    lengths = np.random.default_rng(0).integers(1, 9, 100)
    borders = bucket_edges(lengths)
    assert set(borders) <= {0, *np.cumsum(lengths)}
    assert borders[-1] == lengths.sum()


def test_interim_analyses_split_the_error_rate():
    schedule = AnalysisSchedule.doubling(59, 2, 0.95)
    assert schedule.block_counts == (2, 4, 8, 16, 32, 59)
    assert schedule.error * len(schedule.block_counts) == 1 - 0.95


def test_null_p_values_give_no_discoveries():
    assert not discoveries(np.random.default_rng(0).random(10_000), 0.05).any()
    assert discoveries(np.array([1e-9, 0.5, np.nan]), 0.05).tolist() == [True, False, False]


def test_labels_too_rare_in_the_whole_data_are_not_waited_for():
    assert too_rare_to_wait_for(np.array([0, 0, 40]), 1000, 3000, 0.01).tolist() == [True, True, False]
    assert not too_rare_to_wait_for(np.array([0, 20]), 1000, 30_000, 0.01).any()
