"""Valid values that were recoded as other valid ones."""

import numpy as np
import pytest

from bench.detection.curves import FALL_MAX, THRESHOLDS, largest_fall, measure
from bench.detection.tables import RECODINGS, census, codes, scattered, survey
from synod.datasets.detection import Detector, Labels, Table
from synod.datasets.detection.evaluation import accuracy, ground_truth, labels_of
from synod.datasets.detection.model import Settings
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.substitutions import Substitutions
from tests.support.marks import first_and_last


def by_counting(table, labels):
    """Flag a value if the labelled error rate of one that it replaced explains half of its cells."""
    flagged = np.zeros((table.rows, len(table.columns)), bool)
    for row, place, wrong, right in labels.cells():
        column = table.columns[place]
        sources = column.counts[column.values.index(right)] if right in column.values else 0
        if wrong and labels.wrong.mean() * sources > column.counts[column.codes[row]] / 2:
            flagged[:, place] |= column.codes == column.codes[row]
    return flagged


@pytest.mark.heavy
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.slow) for n in range(1, 10))])
@pytest.mark.parametrize("generate", [codes, survey])
def test_detection_keeps_up_with_counting_the_labelled_substitutions(generate, seed):
    dirty, clean = generate(1500, seed)
    (right, wrong), detector, gains = ground_truth(dirty, clean), Detector(dirty), []
    for draw in range(8):
        labelled, scored = np.split(np.random.default_rng(draw).permutation(dirty.rows), [(15, 30, 50, 75)[draw % 4]])
        labels = labels_of(dirty, right, labelled)
        found, counted = detector.detect(labels).wrong, by_counting(dirty, labels)
        gains.append(accuracy(found[scored], wrong[scored])[0] - accuracy(counted[scored], wrong[scored])[0])
    assert np.mean(gains) >= 0


@pytest.mark.parametrize(("usual_count", "is_flagged"), [(40, True), (100, False)])
def test_a_target_that_outnumbers_the_other_values_is_suspected(usual_count, is_flagged):
    table = Table.of({"code": ["source"] * 1000 + ["target"] * 100 + list("abcdefghij") * usual_count})
    corrections = {row: {"code": table.value(row, 0)} for row in (*range(20), 1001, *range(1100, 1110))}
    corrections[1000] = {"code": "source"}
    predictions = Predictions(table, np.zeros((1, table.rows)))
    Substitutions(table, Labels.of(table, corrections)).apply(predictions)
    assert (predictions.probabilities[0, 1050] > 0.5) == is_flagged


def test_the_other_columns_tell_recoded_cells_from_correct_ones():
    jobs = ["nurse"] * 170 + ["clerk"] * 30 + ["clerk"] * 100 + ["pilot"] * 100
    table = Table.of({"job": jobs, "place": ["ward"] * 200 + ["office"] * 100 + ["plane"] * 100})
    corrections = {row: {"job": "nurse" if row < 200 else jobs[row]} for row in (0, 1, 2, 3, 170, 171, 200, 201, 300)}
    predictions = Predictions(table, np.zeros((2, 400)))
    Substitutions(table, Labels.of(table, corrections)).apply(predictions)
    assert np.flatnonzero(predictions.probabilities[0] > 0.5).tolist() == list(range(170, 200))
    assert predictions.values(0)[predictions.suggested[0][199]] == "nurse"


def test_one_label_is_enough_if_another_column_separates_the_two_values():
    degrees = ["master"] * 140 + ["doctor"] * 260 + ["none"] * 1600
    table = Table.of({"degree": degrees, "years": [17] * 200 + [21] * 200 + [9] * 1600})
    corrections = {row: {"degree": degrees[row]} for row in (0, 1, *range(200, 210), *range(400, 490))}
    corrections[140] = {"degree": "master"}
    predictions = Predictions(table, np.zeros((2, table.rows)))
    Substitutions(table, Labels.of(table, corrections)).apply(predictions)
    assert np.flatnonzero(predictions.probabilities[0] > 0.5).tolist() == list(range(140, 200))


def without_substitutions(detector, labels):
    """Detect as 0.4.0 did: the classifier learns from all labels."""
    return detector._predict(labels, labels, labels, Settings())[0].probabilities.T >= 0.5


def by_majority(table, wrong, rows):
    """Flag every value that was mostly labelled wrong."""
    votes = [np.bincount(c.codes[rows], wrong[rows, k] - 0.5, len(c.values)) for k, c in enumerate(table.columns)]
    return np.transpose([vote[column.codes] > 0 for vote, column in zip(votes, table.columns, strict=True)])


def shifted(rows, seed):
    """So many values became their neighbours that most pairs have no label."""
    clean, rng = census(rows, seed)[1], np.random.default_rng(seed)
    columns = []
    for column in clean.columns:
        moved = rng.random(rows) < (0.1 if column.name in {"degree", "job", "role", "status"} else 0)
        columns.append([column.values[code] for code in (column.codes + moved) % len(column.values)])
    return Table.from_cells(clean.names, columns), clean


@pytest.mark.heavy
@pytest.mark.parametrize("seed", [5, *(pytest.param(n, marks=pytest.mark.slow) for n in (6, 7))])
@pytest.mark.parametrize("generate", first_and_last([*RECODINGS, shifted]))
def test_detection_keeps_up_with_the_better_of_the_classifier_and_the_majority(generate, seed):
    dirty, clean = generate(2000, seed)
    (right, wrong), detector, scores = ground_truth(dirty, clean), Detector(dirty), []
    for draw, count in enumerate((20, 50, 100, 100)):
        labelled, scored = np.split(np.random.default_rng(draw).permutation(dirty.rows), [count])
        labels = labels_of(dirty, right, labelled)
        found = (
            detector.detect(labels).wrong,
            without_substitutions(detector, labels),
            by_majority(dirty, wrong, labelled),
        )
        scores.append([accuracy(each[scored], wrong[scored])[0] for each in found])
    own, *others = np.mean(scores, axis=0)
    assert own >= max(others) - 0.02


@pytest.mark.heavy
def test_labels_that_happen_to_hold_few_targets_do_not_lower_f1():
    curve = measure(*scattered(2000), [Settings()], draws=3)[0, THRESHOLDS.index(0.5), :, 0]
    assert largest_fall(curve) <= FALL_MAX


@pytest.mark.heavy
def test_four_substitutions_do_not_make_the_classifier_suspect_correct_values():
    dirty, clean = survey(2000)
    right, wrong = ground_truth(dirty, clean)
    labelled, scored = np.split(np.random.default_rng(0).permutation(dirty.rows), [5])
    found = Detector(dirty).detect(labels_of(dirty, right, labelled)).wrong
    assert accuracy(found[scored], wrong[scored])[0] > 0.42
