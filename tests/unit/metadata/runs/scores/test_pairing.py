"""Which logged values a version gets. Only pure code runs here, without a store."""

import pytest

from synod.metadata.runs.scores.later_values import with_later_values
from synod.metadata.runs.scores.pairing import MODEL_METRICS_MAX, Call
from synod.metadata.tracking.saved_versions import SavedVersions
from synod.metadata.tracking.spooling.records import Checkpoint, LoggedFile, Points, as_version, later_values


def scores(text):
    """Play calls such as ``save 1, val 1 0.5``, and return each version's ``val``. ``~`` marks a default step."""
    saved, versions, points = SavedVersions(), [], []
    for action, step, *value in map(str.split, text.split(",")):
        number, is_explicit = int(step.strip("~")), "~" not in step
        if action == "save":
            identity = str(len(versions))
            checkpoint, properties = saved.add("net", identity, Checkpoint(number if is_explicit else None), None)
            versions.append(as_version(LoggedFile("net", identity, properties=properties, checkpoint=checkpoint)))
        else:
            values = {action: float(value[0]) if value else 0.0}
            points.append(Points(number, 0, values, False, *saved.match(Call(number, False, is_explicit, values))))
    return [with_later_values(each, later_values(points)).metrics.get("val") for each in versions]


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        pytest.param("val 1 5, lr 9, save 1, val 2 6, save 2", [5, 6], id="validates first"),
        pytest.param("val 0 9, save 1, val 1 5, save 2, val 2 6", [5, 6], id="saves first after a baseline"),
        pytest.param("save 1, save 2, val 1 5, save 3, val 2 6, val 3 7", [5, 6, 7], id="late"),
        pytest.param("val 1 5, save ~1, val 1 6", [None], id="the save has no step"),
        pytest.param("val ~1 5, save 1, save 2, val ~2 6", [None, None], id="the value has no step"),
        pytest.param("val 3 5, save 4", [None], id="an earlier value"),
        pytest.param("save 100, val 99 5, val 100 6", [None], id="epoch 100 after batch 100"),
        pytest.param("val 2 5, val 4 6, save 2", [None], id="batch 2 before epoch 2"),
        pytest.param("val 0 9, save 0, val 0 5, val 0 5, save 1, val 1 6", [None, 6], id="disputed by a baseline"),
        pytest.param("val 1 5, save 1, val 1 5", [5], id="the same value again"),
        pytest.param("val 1 5, save 1, save 1", [5, 5], id="the same weights again"),
        pytest.param("val 0 5, save 0, val 1 6, save 1, val 0 7, save 0, val 1 8, save 1", [5, 6, 7, 8], id="folds"),
        pytest.param("train 0, save 9, val 9 5, train 0, save 9, val 9 6", [5, 6], id="trials that save first"),
        pytest.param("val 9 5, save 9, val 9 6, save 9", [None, 6], id="trials that validate first"),
    ],
)
def test_a_version_gets_only_what_is_stated(calls, expected):
    assert scores(calls) == expected


def test_a_version_gets_a_limited_number_of_metrics_but_always_that_of_keep_best():
    saved = SavedVersions()
    saved.match(Call(0, False, True, dict.fromkeys([*map(str, range(500)), "the longest"], 1.0)))
    checkpoint, _ = saved.add("net", "1", Checkpoint(0, keep_best={"the longest": "max"}), None)
    assert list(checkpoint.metrics) == [*map(str, range(MODEL_METRICS_MAX)), "the longest"]
