"""Per-value anomaly features."""

import pytest

from synod.datasets.detection.table import Column
from synod.datasets.detection.values import NAMES, ColumnStatistics, form, shape


def measures(cells, *values, own=0):
    dense, odd, _ = ColumnStatistics(Column.of("c", cells)).measure(values, own)
    return [dict(zip(NAMES, row, strict=True)) for row in dense.tolist()], list(odd.cells())


def test_shape_and_form_keep_signs_and_forget_letters():
    assert shape("Ab-12 ü") == "Aa-99 A"
    assert form("Vienna 1010.50") == "Aa 9.9"


def test_a_letter_where_none_of_the_column_has_it_stands_out():
    (right, wrong), odd = measures(["vienna", "bern", "rome"] * 50, "vienna", "viexna")
    assert wrong["letters"] > right["letters"] + 0.5
    assert wrong["resembles"] > right["resembles"] == 0
    assert "x" in odd[1]
    assert odd[0] == ""


def test_a_unique_value_is_not_odd_where_all_are():
    numbers = [f"id-{i}" for i in range(1000, 1400)]
    (unique,), _ = measures(numbers, "id-1200", own=1)
    assert abs(unique["rare"]) < 0.1
    assert unique["again"] == 0


def test_a_duplicate_is_anomalous_in_a_key_column():
    (twice,), _ = measures([f"id-{i}" for i in range(1000, 1400)], "id-1200")
    (usual,), _ = measures(["a", "b"] * 200, "a")
    assert twice["again"] == 1
    assert usual["again"] == usual["rare"] == 0


@pytest.mark.parametrize(
    ("cells", "odd"), [([str(i) for i in range(1, 900)], False), ([str(i) for i in range(1001, 1900)], True)]
)
def test_a_short_number_is_odd_where_all_have_one_length(cells, odd):
    (short,), _ = measures(cells, "7")
    assert (short["length"] > 0.3) == odd
    assert (short["shape"] > 0.3) == odd


def test_a_number_far_from_the_others_is_an_outlier():
    (near, far), _ = measures([str(i) for i in range(1, 200)], "120", "90000")
    assert far["outlier"] > 1 > near["outlier"]


def test_a_missing_value_weighs_more_where_they_are_rare():
    (few,), _ = measures(["a"] * 99 + ["N/A"], "N/A", own=1)
    (many,), _ = measures(["a", ""] * 50, "", own=1)
    assert few["missing"] == many["missing"] == 1
    assert few["gap"] > 2 * many["gap"]
