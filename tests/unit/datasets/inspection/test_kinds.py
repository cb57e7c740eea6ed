"""Multi-class and numeric hypotheses, and units of any scale, score as NumPy and scikit-learn say."""

import numpy as np
import pytest

from synod.datasets.inspection import (
    InspectionError,
    LogisticProbe,
    Records,
    WrongLabels,
    annotated,
    categorical,
    inspect,
    numeric,
    read,
)

pytestmark = pytest.mark.heavy

DRAW = np.random.default_rng(0)
POINTS = DRAW.normal(size=(500, 5))
CLASSES = np.array(["a", "b", "c"])[(POINTS[:, :3] + DRAW.normal(size=(500, 3)) / 2).argmax(axis=1)]
NUMBERS = 30 * POINTS[:, 3] + 10 * DRAW.normal(size=500)
TRAINING, HELD_OUT = np.split(next(Records(POINTS).blocks(512, 0)).places, [400])


def identity(block):
    return block


@pytest.mark.parametrize(
    ("scale", "offset", "dtype"),
    [(1e-32, 0, "f4"), (1e-40, 0, "f4"), (1e30, 0, "f4"), (1e-200, 0, "f8"), (1e200, 0, "f8"), (1e-3, 1e6, "f8")],
)
def test_the_scale_of_a_unit_changes_no_score(scale, offset, dtype):
    measures = ["correlation", "difference of means", "mutual information", "jaccard"]
    hypotheses = annotated({"a": CLASSES == "a"})
    scaled = inspect(lambda block: (block * scale + offset).astype(dtype), POINTS, hypotheses, measures)
    for one, other in zip(scaled.sheets, inspect(identity, POINTS, hypotheses, measures).sheets, strict=True):
        np.testing.assert_allclose(one.score, other.score, atol=1e-4)
        assert one.believed[0, 0]


def test_a_constant_unit_has_no_correlation():
    findings = inspect(lambda block: block * 0 + 0.1, POINTS, annotated({"a": CLASSES == "a"}), "correlation")
    assert np.isnan(findings.sheet("correlation").score).all()


@pytest.mark.parametrize(("scale", "offset"), [(1, 0), (1, 1.7e12), (1e-30, 0)])
def test_numbers_are_correlated_and_regressed(scale, offset):
    linear = pytest.importorskip("sklearn.linear_model")
    findings = inspect(identity, POINTS, [numeric("n", NUMBERS * scale + offset), numeric("noise", NUMBERS[::-1])])
    assert findings.measures == ("correlation", "linear")
    direct = np.corrcoef(POINTS.T, NUMBERS)[-1, :-1]
    np.testing.assert_allclose(findings.sheet("correlation").score[:, 0], direct, atol=1e-5)
    ridge = linear.Ridge().fit(POINTS[TRAINING], NUMBERS[TRAINING])
    assert findings.sheet("linear").score[0, 0] == pytest.approx(ridge.score(POINTS[HELD_OUT], NUMBERS[HELD_OUT]), 1e-4)
    coefficients = findings.coefficients["identity", "", "linear", "all"][:, 0]
    np.testing.assert_allclose(coefficients / scale, ridge.coef_, atol=1e-3)
    assert -0.1 < findings.sheet("mean").score[0, 0] <= 0
    assert {(each.unit, each.hypothesis) for each in findings.strongest()} == {(3, "n"), ("all", "n")}


@pytest.mark.parametrize("judgement", ["accuracy", "balanced accuracy", "f1"])
def test_a_probe_predicts_the_class(judgement):
    pytest.importorskip("sklearn")
    from sklearn import linear_model, metrics, multiclass

    probe = LogisticProbe(judgement=judgement)
    findings = inspect(identity, POINTS, categorical("kind", CLASSES), ["correlation", probe])
    assert findings.hypotheses == ("kind", "kind=a", "kind=b", "kind=c")
    fitted = multiclass.OneVsRestClassifier(linear_model.LogisticRegression()).fit(POINTS[TRAINING], CLASSES[TRAINING])
    answers = CLASSES[HELD_OUT], fitted.predict(POINTS[HELD_OUT])
    expected = {
        "accuracy": metrics.accuracy_score(*answers),
        "balanced accuracy": metrics.balanced_accuracy_score(*answers),
        "f1": metrics.f1_score(*answers, average="macro"),
    }
    assert findings.sheet(probe.name).score[0, 0] == pytest.approx(expected[judgement])
    assert findings.sheet(probe.name).believed[0, 0]
    assert 0.1 < findings.sheet(f"majority{probe.suffix}").score[0, 0] < 0.45
    assert [findings.top_units(f"kind={name}", 1)[0].unit for name in "abc"] == [0, 1, 2]


def test_all_kinds_are_asked_together_over_several_blocks_and_saved(tmp_path):
    hypotheses = [numeric("n", NUMBERS), categorical("kind", CLASSES), annotated({"up": POINTS[:, 4] > 0})]
    for _ in range(2):
        findings = inspect(identity, POINTS, hypotheses, block_records=64, cache=tmp_path, output=tmp_path / "found")
        scored = {name: np.isfinite(findings.sheet(name).score[0]).nonzero()[0].tolist() for name in findings.measures}
        assert scored == {"correlation": [0, 2, 3, 4, 5], "logistic l2": [1, 2, 3, 4, 5], "linear": [0]}
        assert read(tmp_path / "found")[1] == list(findings)


@pytest.mark.parametrize(
    ("make", "error", "text"),
    [
        (lambda: categorical("kind", identity), InspectionError, "classes="),
        (lambda: categorical("kind", CLASSES, ["a", "b"]), WrongLabels, "returned 'c'"),
        (lambda: categorical("kind", ["a"] * 500), WrongLabels, "has 1 classes"),
        (lambda: categorical("kind", ["a", None] * 250), WrongLabels, "missing labels"),
        (lambda: numeric("n", np.where(NUMBERS > 0, NUMBERS, np.nan)), WrongLabels, "not finite"),
        (lambda: numeric("n", CLASSES), WrongLabels, "not finite numbers"),
        (lambda: annotated({"n": NUMBERS}), WrongLabels, r"numeric\(\)"),
    ],
)
def test_labels_that_are_not_of_their_kind_are_refused(make, error, text):
    with pytest.raises(error, match=text):
        inspect(identity, POINTS, make())


def test_a_hypothesis_that_no_measure_scores_is_refused():
    with pytest.raises(InspectionError, match="none of the measures applies to the numeric hypothesis 'n'"):
        inspect(identity, POINTS, numeric("n", NUMBERS), "jaccard")
