"""The warning about cells that were not corrected."""

from synod.datasets.detection.omissions import Omissions


def test_many_cells_are_named_by_column():
    omissions, said = Omissions(), []
    for row in range(11):
        omissions.add("skipped: {}", row, "zip" if row else "town", "x")
    omissions.report(said.append)
    assert said == ["skipped: 11: row 1 of 'town'; rows 2, 3, 4, 5, 6, 7, 8, 9, 10, 11 of 'zip'"]
