"""Per-column error rate estimates, the regression prior and calibration."""

import numpy as np

from synod.datasets.detection.error_rates import ErrorRates
from synod.datasets.detection.regression import calibrate, fit, probability


def test_a_column_without_labelled_errors_is_clean_if_errors_are_concentrated():
    labelled = np.full(10, 20.0)
    spread = ErrorRates(np.array([1.0] * 5 + [0] * 5), labelled)
    apart = ErrorRates(np.array([20.0, 10] + [0] * 8), labelled)
    assert apart.expected[-1] < spread.expected[-1]
    assert apart.clean[-1] > 0.5 > spread.clean[-1]


def test_rates_approach_the_observed_ones_with_more_labels():
    few = ErrorRates(np.array([1.0, 0, 0]), np.full(3, 10.0))
    many = ErrorRates(np.array([30.0, 0, 0]), np.full(3, 300.0))
    assert abs(many.expected[0] - 0.1) < abs(few.expected[0] - 0.1)
    assert many.strengths[0] > few.strengths[0]


def test_coefficients_stay_at_the_prior_without_evidence():
    mean = np.array([-2.0, 1.0])
    found = fit(np.zeros((1, 2)), np.zeros(1), np.zeros(1), mean=mean, precision=np.ones(2))
    assert np.allclose(found, mean)


def test_labels_move_coefficients_towards_them():
    features = np.array([[1.0, 0.0], [1.0, 1.0]] * 20)
    wrong = np.array([0.0, 1.0] * 20)
    found = fit(features, wrong, np.ones(40), mean=np.zeros(2), precision=np.full(2, 0.1))
    assert probability(features @ found).round().tolist() == wrong.tolist()


def test_calibration_shifts_the_best_threshold_to_zero():
    wrong = np.array([1.0] * 5 + [0] * 95)
    assert 0.5 < calibrate(np.where(wrong == 1, -0.5, -4.0), wrong) < 1.5
    assert calibrate(np.where(wrong == 1, 3.0, -4.0), wrong) == 0
