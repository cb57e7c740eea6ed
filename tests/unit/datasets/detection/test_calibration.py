"""Labels overrule signals that do not suit a table, and swapped values are blamed on the right cell."""

import numpy as np
import pytest

from bench.detection import tables
from bench.detection.curves import THRESHOLDS, largest_fall, leave_one_out
from synod.datasets.detection import Table, detect
from synod.datasets.detection.evaluation import evaluate
from tests.unit.datasets.detection.dependencies_support import offers


@pytest.mark.heavy
@pytest.mark.parametrize("constraints", [[], ["product -> weight, height"]])
def test_labels_overrule_a_dependency_that_typos_seem_to_confirm(constraints):
    clean, _ = offers(0.1)
    dirty = clean | {"weight": [f"{value}x" if row % 4 == 0 else value for row, value in enumerate(clean["weight"])]}
    (score,) = evaluate(Table.of(dirty), Table.of(clean), rows=[100], draws=1, constraints=constraints)
    assert min(score.precision, score.recall) > 0.95


def test_a_swapped_key_is_blamed_instead_of_its_attributes():
    (score,) = evaluate(*tables.players(1000), rows=[0], draws=1)
    assert score.f1 > 0.9


@pytest.mark.heavy
def test_swapped_numbers_are_found_by_their_relation_to_other_columns():
    net = np.random.default_rng(0).permutation(600) + 2000
    gross = net * 2
    low, high = int(net.argmin()), int(net.argmax())
    gross[[low, high]] = gross[[high, low]]
    found = detect({"net": net.tolist(), "gross": gross.tolist(), "total": (net * 3).tolist()})
    assert np.argwhere(found.wrong).tolist() == [[row, 1] for row in sorted((low, high))]


def test_a_table_has_no_say_in_its_own_threshold():
    results = np.zeros((2, 1, len(THRESHOLDS), 2, 3))
    results[0, 0, 1] = results[1, 0, 3] = 1
    assert list(leave_one_out(list(results))) == [(0, 3), (0, 1)]


def test_small_falls_of_a_learning_curve_add_up():
    assert largest_fall(np.array([0.5, 0.9, 0.894, 0.888, 0.95])) == pytest.approx(0.012)
