"""Evaluation scores and error injection."""

import numpy as np
import pytest

from synod.datasets.detection import Table, TableError
from synod.datasets.detection.detector import Detector
from synod.datasets.detection.error_injection import KINDS, inject_errors
from synod.datasets.detection.evaluation import evaluate, labels_of
from tests.unit.datasets.detection.tables import orders

CLEAN = Table.of(orders())


def different(table):
    return np.array(
        [[table.value(row, j) != CLEAN.value(row, j) for j in range(len(CLEAN.columns))] for row in range(CLEAN.rows)]
    )


@pytest.mark.parametrize("kind", KINDS)
def test_about_as_many_errors_are_made_as_asked_for(kind):
    assert different(inject_errors(CLEAN, [kind], 0.05, seed=1)).mean() == pytest.approx(0.05, abs=0.01)


def test_missing_cells_are_empty_and_exchanged_ones_stay_in_their_column():
    emptied = inject_errors(CLEAN, ["missing"], 0.05, seed=1)
    assert {emptied.value(row, column) for row, column in zip(*different(emptied).nonzero(), strict=True)} == {""}
    swapped = inject_errors(CLEAN, ["swaps"], 0.05, seed=1)
    for before, after in zip(CLEAN.columns, swapped.columns, strict=True):
        assert dict(zip(before.values, before.counts, strict=True)) == dict(
            zip(after.values, after.counts, strict=True)
        )


@pytest.mark.heavy
def test_scores_come_by_number_of_rows_and_draw():
    dirty = inject_errors(CLEAN, ["typos"], 0.05, seed=1)
    scores = list(evaluate(dirty, CLEAN, rows=[30, 10], draws=1))
    assert [(each.rows, each.draw) for each in scores] == [(30, 0), (10, 0)]
    assert all(each.f1 > 0.7 for each in scores)


@pytest.mark.heavy
def test_active_learning_selects_uncertain_rows_without_repeats():
    dirty = inject_errors(CLEAN, KINDS, 0.03, seed=1)
    wrong = different(dirty)
    detector = Detector(dirty)
    first = detector.detect().rows(8)
    assert len(set(first)) == 8
    assert wrong[first].any(axis=1).mean() > 2 * wrong.any(axis=1).mean()
    right = [[column.values[code] for code in column.codes] for column in CLEAN.columns]
    found = detector.detect(labels_of(dirty, right, range(CLEAN.rows - 3)))
    assert sorted(found.rows(8)) == list(range(CLEAN.rows - 3, CLEAN.rows))
    (score,) = evaluate(dirty, CLEAN, rows=[12], choose=True)
    assert score.f1 > 0.7


@pytest.mark.heavy
def test_columns_are_matched_by_name_or_else_by_position():
    reversed_ = Table.of(dict(reversed(orders().items())))
    renamed = Table.of({name.upper(): cells for name, cells in orders().items()})
    for other in (reversed_, renamed):
        (score,) = evaluate(CLEAN, other, rows=[10], draws=1)
        assert (score.recall, score.f1) == (0, 0)  # there is no error to be found


def test_tables_that_do_not_match_are_refused():
    other = Table.of({name: cells[:-1] for name, cells in orders().items()})
    with pytest.raises(TableError, match="same rows and columns"):
        next(evaluate(other, CLEAN))
    with pytest.raises(TableError, match="cannot be labelled"):
        next(evaluate(CLEAN, CLEAN, rows=[240]))


@pytest.mark.parametrize("order", [slice(None, None, -1), slice(1, None)], ids=["reversed", "shifted"])
def test_rows_in_another_order_are_not_taken_for_corrections(order):
    columns = {"id": [f"n{n}" for n in range(40)], "name": [f"x{n}" for n in range(40)], "kind": ["a"] * 40}
    other = Table.of({name: cells[order] for name, cells in columns.items()})
    table = Table.of({name: cells[: other.rows] for name, cells in columns.items()})
    with pytest.raises(TableError, match="same order"):
        next(evaluate(table, other, rows=[5]))
    with pytest.raises(TableError, match="another order"):
        labels_of(table, [[other.value(row, k) for row in range(other.rows)] for k in range(3)], range(5))
    swapped = {name: [cells[1], cells[0], *cells[2:]] for name, cells in columns.items()}
    assert labels_of(table, list(swapped.values()), range(5)).wrong.sum() == 4
