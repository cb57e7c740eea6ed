"""What the other cells of a row say."""

import numpy as np

from replica.datasets.detection import Table, context, substrings
from replica.datasets.detection.context import Cells
from tests.unit.datasets.detection.tables import orders


def cells(table, name, **wrong):
    """The cells of a column; `wrong` are rows, as `row5`, with a value that is only thought of."""
    column = table.names.index(name)
    codes, extra = table.columns[column].codes.copy(), tuple(wrong.values())
    for i, row in enumerate(wrong):
        codes[int(row[3:])] = len(table.columns[column].values) + i
    return Cells(column, np.arange(table.rows), codes, extra)


def test_rows_that_agree_elsewhere_speak_against_a_value_that_they_do_not_hold():
    table = Table.of(orders())
    measured, asked = context.measure(table, cells(table, "city", row3="Oslo"))
    against = measured[:, context.NAMES.index("against")]
    assert against[3] > 0.9
    assert np.delete(against, 3).max() < 0.1
    assert {table.names[each] for each in asked} >= {"postcode", "country"}
    assert "weight" not in {table.names[each] for each in asked}


def test_a_cell_is_no_witness_of_its_own():
    table = Table.of({"key": ["a"] * 5 + ["b"], "value": ["1"] * 4 + ["2", "2"]})
    measured, _ = context.measure(table, cells(table, "value"))
    support = measured[:, context.NAMES.index("for_all")]
    assert support[4] == support[5] == 0 < support[0]


def test_a_column_that_is_part_of_another_is_found_and_chance_is_not():
    places = ["vienna", "oslo", "rome", "bern"] * 30
    table = Table.of(
        {
            "city": places,
            "mail": [f"{row}@{place}.example" for row, place in enumerate(places)],
            "kind": ["mail"] * 119 + ["post"],
            "note": ["by mail"] * 120,
        }
    )
    (found,) = substrings.relations(table)
    assert (table.names[found[0]], table.names[found[1]]) == ("mail", "city")
    measured = substrings.measure(table, [found], cells(table, "mail", row7="7@graz.example"))
    assert measured[7].tolist() == [0, found[2]]
    assert measured[8].tolist() == [1, 0]
