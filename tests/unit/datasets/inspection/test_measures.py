"""Single-unit measures match a direct computation over all activations."""

import numpy as np
import pytest

from synod.datasets.inspection import InspectionError, Jaccard, MeanDifference, Records, inspect, ngrams
from synod.datasets.inspection.measures import QuantileBins, QuantileThreshold, Sums

from .conftest import texts

pytestmark = pytest.mark.heavy

RECORDS = texts(700)
GRAMS = ("a", "b", "ab", " ")


@pytest.fixture
def plain(letters):
    """All activations and labels, in the order in which an inspection reads them."""
    activations, labels = [], []
    for block in Records(RECORDS).blocks(512, 0):
        activations.append(np.concatenate(letters(block.records)).astype(np.float32))
        labels.append(np.concatenate([each.labels(block)[0] for each in ngrams(*GRAMS)], axis=1))
    return activations[0], np.concatenate(activations), np.concatenate(labels)


def scores(letters, measure):
    findings = inspect(letters, RECORDS, ngrams(*GRAMS), measure, early=False)
    assert findings.records == len(RECORDS)
    (sheet,) = findings.sheets
    assert ((sheet.low <= sheet.score) & (sheet.score <= sheet.high)).all()
    return sheet.score


def test_correlation_is_pearsons(letters, plain):
    _, activations, labels = plain
    wanted = np.corrcoef(activations.T.astype(float), labels.T.astype(float))[:6, 6:]
    np.testing.assert_allclose(scores(letters, "correlation"), wanted, atol=1e-6)


def test_the_difference_of_means_is_in_standard_deviations(letters, plain):
    _, activations, labels = plain
    wanted = [
        [(unit[label == 1].mean() - unit[label == 0].mean()) / unit.std() for label in labels.T]
        for unit in activations.T.astype(float)
    ]
    np.testing.assert_allclose(scores(letters, MeanDifference()), wanted, atol=1e-6)


def test_jaccard_compares_the_most_active_symbols_with_the_labelled(letters, plain):
    metrics = pytest.importorskip("sklearn.metrics")
    first, activations, labels = plain
    active = QuantileThreshold(0.9).learn(first)(activations)
    wanted = [[metrics.jaccard_score(label, unit) for label in labels.T] for unit in active.T]
    np.testing.assert_allclose(scores(letters, Jaccard(quantile=0.9)), wanted, atol=1e-9)


def test_mutual_information_uses_quantile_bins(letters, plain):
    metrics = pytest.importorskip("sklearn.metrics")
    first, activations, labels = plain
    parts = QuantileBins(8).learn(first)(activations).reshape(len(activations), 6, 8).argmax(axis=2)
    wanted = [[metrics.mutual_info_score(label, unit) / np.log(2) for label in labels.T] for unit in parts.T]
    np.testing.assert_allclose(scores(letters, "mutual information"), wanted, atol=1e-9)


def test_exceeding_the_memory_limit_for_sums_fails_early():
    with pytest.raises(InspectionError, match="inspect fewer hypotheses or layers at a time"):
        Sums(QuantileBins(8), 100_000, 1000)


def test_a_constant_unit_has_no_score_and_does_not_delay_stopping():
    def model(block):
        return [np.stack([np.ones(len(text)), np.arange(len(text))], axis=1) for text in block]

    findings = inspect(model, texts(5000), ngrams("a"), "correlation")
    dead, _ = findings.sheet("correlation").score[:, 0]
    assert np.isnan(dead)
    assert next(iter(findings)).score is None
    assert findings.records < 5000


def test_a_constant_label_has_no_score(letters):
    always = {"always": lambda block: [1] * len(block)}
    for sheet in inspect(letters, texts(300), always, ("correlation", "difference of means")).sheets:
        assert np.isnan(sheet.score).all()
        assert not sheet.believed.any()
