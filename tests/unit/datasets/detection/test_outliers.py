"""A number far outside its column's range is found, and a long tail is not."""

import numpy as np
import pytest

from synod.datasets.detection import Labels, Table, detect
from synod.datasets.detection.outliers import flag_outliers
from synod.datasets.detection.predictions import Predictions

TEMPERATURES = np.random.default_rng(0).normal(15, 8, 300).round(1).tolist()


def outliers(cells, examples=None):
    table = Table.of({"a": cells})
    predictions = Predictions(table, np.zeros((1, table.rows)))
    flag_outliers(table, Labels.of(table, examples), predictions)
    return [cells[row] for row in np.flatnonzero(predictions.probabilities)]


def test_outliers_are_found_although_all_labelled_rows_are_right():
    cells = [*TEMPERATURES, 250.0, 9999.0, 20600.0]
    found = detect({"a": cells}, {row: {"a": cells[row]} for row in range(20)})
    assert sorted(each.row for each in found.worst()) == [300, 301, 302]


@pytest.mark.parametrize(
    ("usual", "far"),
    [
        (TEMPERATURES, [-999, -999, 250]),
        ([str(each).replace(".", ",") for each in TEMPERATURES] + ["NA"], ["1.250,5"]),
        ([1, 2, 3, 4, 5] * 20, [99]),
        ([*range(10100, 10200), 94110], []),
        ([*TEMPERATURES, *range(900, 930)], []),
        ([0] * 200 + [3, 800], []),
        (TEMPERATURES, [*range(-3000, -500, 100), *range(500, 3000, 100)]),
    ],
    ids=["both ends", "decimal commas", "ratings", "postcodes", "a second group", "mostly zero", "many at both ends"],
)
def test_only_a_few_numbers_beyond_a_gap_are_outliers(usual, far):
    assert outliers(usual + far) == far


def test_a_value_that_is_labelled_right_extends_the_range():
    assert outliers([*TEMPERATURES, 250, 260, 99999], {300: {"a": 250}}) == [99999]


@pytest.mark.parametrize(("name", "shape"), [("lognormal", (1, 1)), ("lognormal", (1, 2)), ("pareto", (1.16,))])
def test_a_long_tail_is_no_error(name, shape):
    columns = getattr(np.random.default_rng(0), name)(*shape, (50, 300)) * 10_000
    assert sum(bool(outliers(each.round().tolist())) for each in columns) <= 1


@pytest.mark.parametrize("spelling", ["%Y-%m-%d", "%Y-%m-%d %H:%M:%S", "%Y-%m-%dT%H:%M:%S+01:00", "%d.%m.%Y %H:%M"])
def test_a_time_far_from_the_others_is_an_outlier(spelling):
    seconds = np.random.default_rng(0).integers(31 * 86400, size=300)
    times = np.datetime64("2019-03-01", "s") + seconds.astype("timedelta64[s]")
    usual = [each.strftime(spelling) for each in times.tolist()]
    far = [usual[0].replace("2019", year) for year in ("2091", "1970")]
    assert outliers([*usual, "", *far]) == far
