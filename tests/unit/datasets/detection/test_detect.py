"""End-to-end error detection, which depends only on the cells and labels."""

import numpy as np
import pytest

from synod.datasets.detection import Detector, TableError, detect
from tests.unit.datasets.detection.tables import labelled, orders, with_errors

CLEAN = orders()
DIRTY = with_errors(CLEAN)
WRONG = np.array([[a != b for a, b in zip(DIRTY[name], CLEAN[name], strict=True)] for name in CLEAN]).T


@pytest.fixture(scope="module")
def detector():
    return Detector(DIRTY)


def f1(found, rows):
    hits = (found.wrong & WRONG)[rows:].sum()
    return 2 * hits / (found.wrong[rows:].sum() + WRONG[rows:].sum())


@pytest.mark.heavy
def test_ten_labelled_rows_are_enough_to_find_most_errors(detector):
    found = detector.detect(labelled(DIRTY, CLEAN, range(10)))
    assert f1(found, 10) > 0.9


def test_without_labels_anomalies_rank_first(detector):
    found = detector.detect()
    worst = np.argsort(-found.probabilities, axis=None)[: WRONG.sum() // 2]
    assert WRONG.ravel()[worst].mean() > 0.8


def test_labelled_cells_keep_their_labels(detector):
    found = detector.detect(labelled(DIRTY, CLEAN, range(30)))
    assert (found.probabilities[:30] == WRONG[:30]).all()
    assert found.labelled[:30].all()
    assert not found.labelled[30:].any()


@pytest.mark.heavy
def test_the_same_table_and_labels_give_the_same_findings(detector):
    labels = labelled(DIRTY, CLEAN, range(10))
    assert (detector.detect(labels).probabilities == Detector(DIRTY).detect(labels).probabilities).all()


@pytest.mark.heavy
def test_the_names_of_columns_do_not_matter(detector):
    labels = labelled(DIRTY, CLEAN, range(10))
    renamed = Detector({f"column {i}": cells for i, cells in enumerate(DIRTY.values())})
    assert (detector.detect(labels).probabilities == renamed.detect(labels).probabilities).all()


def test_questions_are_distinct_unlabelled_cells(detector):
    found = detector.detect(labelled(DIRTY, CLEAN, range(10)))
    questions = found.questions(8)
    assert len(questions) == 8
    assert all(each.row >= 10 for each in questions)
    assert len({(each.column, each.value) for each in questions}) == 8


def test_a_constraint_finds_otherwise_undetectable_errors():
    # the price follows from size and colour together, and from neither alone
    rows = [(size, colour) for size in range(4) for colour in range(4)] * 20
    table = {
        "size": [f"{size}" for size, _ in rows],
        "colour": [f"{colour}" for _, colour in rows],
        "price": [f"{(size + colour) % 4}" for size, colour in rows],
    }
    corrupted = [5, 60, 111, 200, 290]
    for row in corrupted:
        table["price"][row] = f"{(int(table['price'][row]) + 1) % 4}"
    ruled = detect(table, constraints=["size, colour -> price"]).probabilities[:, 2]
    assert set(np.argsort(-ruled)[:5]) == set(corrupted)


@pytest.mark.heavy
@pytest.mark.parametrize(
    "table",
    [
        {"a": [""]},
        {"a": ["1", "2"]},
        {"a": [None, None, None], "b": [1.5, float("nan"), 2]},
        {"a": ["x" * 5000, "\x00", "\ud800"], "b": ["", "", ""]},
    ],
)
def test_small_and_degenerate_tables_are_scored(table):
    found = detect(table, {0: {"a": "right"}})
    assert np.isfinite(found.probabilities).all()
    assert found.probabilities[0, 0] == 1


@pytest.mark.parametrize(
    ("table", "message"),
    [({}, "no columns"), ({"a": ["1"], "b": []}, "different lengths"), ({"a": []}, "no rows")],
)
def test_an_invalid_table_is_rejected(table, message):
    with pytest.raises(TableError, match=message):
        detect(table)


def test_examples_of_other_rows_or_columns_are_refused(detector):
    with pytest.raises(TableError, match="no row 240"):
        detector.detect({240: {"city": "Wien"}})
    with pytest.raises(TableError, match="no column 'town'"):
        detector.detect({0: {"town": "Wien"}})


def test_labels_that_correct_a_spelling_cost_no_second_training(monkeypatch):
    table = {"amount": [f"{n},5" for n in range(100, 200)], "kind": ["a", "b"] * 50}
    examples = {row: {"amount": f"{100 + row}.5", "kind": "ab"[row % 2]} for row in range(10)}
    reused = Detector(table)
    expected = reused.detect(examples)
    assert reused._variant is not None
    trainings, train = [], Detector._train
    monkeypatch.setattr(Detector, "_train", lambda self: trainings.append(train(self)))
    assert (detect(table, examples).probabilities == expected.probabilities).all()
    assert len(trainings) == 1
