"""Co-occurrence and substring features."""

import numpy as np

from synod.datasets.detection import Table, context, substrings
from synod.datasets.detection.context import Cells
from tests.unit.datasets.detection.tables import orders


def cells(table, name, **wrong):
    """Return a column's cells; keywords such as `row5` substitute hypothetical values."""
    column = table.names.index(name)
    codes, extra = table.columns[column].codes.copy(), tuple(wrong.values())
    for i, row in enumerate(wrong):
        codes[int(row[3:])] = len(table.columns[column].values) + i
    return Cells(column, np.arange(table.rows), codes, extra)


def test_a_value_that_disagrees_with_similar_rows_is_suspect():
    table = Table.of(orders())
    measured, asked = context.measure(table, cells(table, "city", row3="Oslo"))
    against = measured[:, context.NAMES.index("against")]
    assert against[3] > 0.9
    assert np.delete(against, 3).max() < 0.1
    assert {table.names[each] for each in asked} >= {"postcode", "country"}
    assert "weight" not in {table.names[each] for each in asked}


def test_a_cell_is_not_counted_as_evidence_for_itself():
    table = Table.of({"key": ["a"] * 5 + ["b"], "value": ["1"] * 4 + ["2", "2"]})
    measured, _ = context.measure(table, cells(table, "value"))
    support = measured[:, context.NAMES.index("for_all")]
    assert support[4] == support[5] == 0 < support[0]


def test_a_substring_relation_is_found_and_a_chance_one_is_not():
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
