"""Batched logistic regressions match those that scikit-learn trains individually."""

import warnings

import numpy as np
import pytest

from synod.datasets.inspection.regression import train

ROWS, UNITS, COLUMNS, C = 2000, 20, 5, 0.1


@pytest.fixture(scope="module")
def data():
    """Correlated activations, and labels of which some are rare."""
    chance = np.random.default_rng(0)
    units = np.tanh(chance.normal(size=(ROWS, UNITS)) @ chance.normal(size=(UNITS, UNITS)) / 3).astype(np.float32)
    weights = chance.normal(size=(UNITS, COLUMNS)) * 3 * (chance.random((UNITS, COLUMNS)) < 0.3)
    score = units @ weights + chance.normal(size=(ROWS, COLUMNS)) - np.arange(COLUMNS)
    return units, (score > 0).astype(np.uint8)


def merged(data, penalty):
    units, labels = data

    def rows():
        yield units[:1200], labels[:1200]
        yield units[1200:], labels[1200:]

    return train(rows, UNITS, np.arange(COLUMNS), ROWS, penalty=penalty, strength=1 / (C * ROWS), tolerance=1e-5)


@pytest.mark.parametrize("penalty", ["l1", "l2"])
def test_coefficients_and_intercepts_are_those_of_scikit_learn(data, penalty):
    linear = pytest.importorskip("sklearn.linear_model")
    found = merged(data, penalty)
    assert found.converged.all()
    units, labels = data
    has_penalty = "penalty" in linear.LogisticRegression().get_params()  # removed in scikit-learn 1.10
    regularization = {"penalty": penalty} if has_penalty else {"l1_ratio": float(penalty == "l1")}
    for column in range(COLUMNS):
        with warnings.catch_warnings():
            # The way to specify the penalty differs between releases.
            warnings.simplefilter("ignore")
            regression = linear.LogisticRegression(
                **regularization, C=C, tol=1e-8, max_iter=5000, solver="lbfgs" if penalty == "l2" else "saga"
            ).fit(units.astype(float), labels[:, column])
        np.testing.assert_allclose(found.coefficients[:, column], regression.coef_[0], atol=5e-3)
        np.testing.assert_allclose(found.intercepts[column], regression.intercept_[0], atol=5e-3)
        assert ((found.coefficients[:, column] == 0) == (regression.coef_[0] == 0)).all()


def test_an_always_negative_label_is_learned(data):
    units, labels = data
    found = merged((units, labels * 0), "l2")
    assert found.converged.all()
    assert (units @ found.coefficients + found.intercepts < -5).all()
