"""Logistic probes are scored on held-out records and compared with baselines."""

import numpy as np
import pytest

from synod.datasets.inspection import InspectionError, LogisticProbe, annotated, inspect, ngrams, numeric

from .conftest import texts

pytestmark = pytest.mark.heavy


def test_memorized_labels_are_not_significant():
    chance = np.random.default_rng(0)
    # Each record has an almost unique unit, so random labels can be memorized.
    units = np.eye(400, dtype=np.float32) * 50
    labels = annotated({"nonsense": chance.random(400) < 0.5})
    probe = LogisticProbe(C=1e6)
    findings = inspect(lambda places: units[places[:, 0]], np.arange(400)[:, None], labels, probe)
    sheet = findings.sheet("logistic l2")
    assert 0.3 < sheet.score[0, 0] < 0.7
    assert not sheet.believed.any()


def test_a_probe_is_reported_with_both_baselines(letters):
    findings = inspect(letters, texts(1500), ngrams("a", "b"), "logistic l2")
    probe, majority, random = (findings.sheet(name) for name in ("logistic l2", "majority", "random"))
    # ``a`` is one of five letters, and the noise is as large as a half of the difference.
    np.testing.assert_allclose(majority.score[0], 0.8, atol=0.03)
    np.testing.assert_allclose(random.score[0], 0.8**2 + 0.2**2, atol=0.03)
    assert probe.believed.tolist() == [[True, False]]
    assert probe.score[0, 0] > majority.high[0, 0]
    assert {each.unit for each in findings if each.measure in {"majority", "random"}} == {"none"}


def test_groups_of_units_are_probed_apart_and_have_their_coefficients(letters):
    groups = {"knows": [0, 3], "noise": [1, 2]}
    findings = inspect(letters, texts(1500), ngrams("a"), LogisticProbe(groups=groups))
    believed = {each.unit: each.believed for each in findings if each.measure == "logistic l2"}
    assert believed == {"knows": True, "noise": False}
    weights = findings.coefficients["Letters", "", "logistic l2", "knows"]
    assert weights.shape == (2, 1)
    assert weights[0, 0] > 1 > 10 * abs(weights[1, 0])


@pytest.mark.parametrize("judgement", ["balanced accuracy", "f1"])
def test_a_probe_supports_metrics_for_imbalanced_labels(letters, judgement):
    metrics = pytest.importorskip("sklearn.metrics")
    findings = inspect(letters, texts(1500), ngrams("a"), LogisticProbe(judgement=judgement))
    guess = findings.sheet(f"majority {judgement}").score[0, 0]
    assert guess == metrics.balanced_accuracy_score([0, 1], [0, 0]) if judgement == "balanced accuracy" else guess == 0
    assert findings.sheet(f"logistic l2 {judgement}").score[0, 0] > 0.6


def test_probes_are_ranked_by_their_gain_over_the_baseline():
    chance = np.random.default_rng(0)
    even, rare = chance.random(4000) < 0.5, chance.random(4000) < 0.05
    # Nine tenths of one are known, and a half of the other, which is right more often all the same.
    units = np.stack([even ^ (chance.random(4000) < 0.1), rare & (chance.random(4000) < 0.5)], axis=1).astype(float)
    labels = annotated({"rare": rare, "even": even})
    findings = inspect(lambda places: units[places[:, 0]], np.arange(4000)[:, None], labels, "logistic l2")
    first, second = findings.strongest(2)
    assert (first.hypothesis, second.hypothesis) == ("even", "rare")
    assert first.score < second.score


def test_zero_errors_on_few_records_still_give_a_wide_interval():
    labels = np.arange(200) % 2
    findings = inspect(
        lambda places: labels[places[:, 0], None].astype(float), np.arange(200)[:, None], annotated({"odd": labels})
    )
    sheet = findings.sheet("logistic l2")
    assert sheet.score[0, 0] == 1
    # Of 40 records that were not seen; with 5 % of them wrong, that happens one time in eight.
    assert sheet.low[0, 0] < 0.95


def test_invalid_probe_options_are_rejected(letters):
    with pytest.raises(InspectionError, match="penalty must be l1 or l2"):
        LogisticProbe(penalty="l3")
    with pytest.raises(InspectionError, match="above 0"):
        LogisticProbe(C=0)
    with pytest.raises(InspectionError, match="'far' must list units from 0 to 5"):
        inspect(letters, texts(10), ngrams("a"), LogisticProbe(groups={"far": [6]}))


@pytest.mark.parametrize("as_text", [False, True])
def test_copies_of_training_records_are_not_in_the_test_set(as_text):
    chance = np.random.default_rng(0)
    units, noise, places = chance.normal(size=(100, 200)), chance.normal(size=100), np.arange(1000) % 100
    findings = inspect(
        lambda block: units[np.array(block, int).ravel()],
        list(map(str, places)) if as_text else places[:, None],
        [annotated({"sign": noise[places] > 0}), numeric("size", noise[places])],
        ["logistic l2", "linear"],
        block_records=128,
    )
    assert findings.sheet("logistic l2").score[0, 0] < 0.8
    assert findings.sheet("linear").score[0, 1] < 0.5
    assert not any(each.believed for each in findings)
