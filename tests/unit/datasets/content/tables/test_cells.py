"""Reading a table as columns of text."""

import pytest

from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.cells import read_cells


def test_equal_cells_of_a_long_file_share_one_string(tmp_path):
    rows = [(f"order {row}", f"city {row % 3}") for row in range(1234)]
    (path := tmp_path / "orders.csv").write_text("\n".join(map(",".join, [("order", "city"), *rows])))
    orders, cities = read_cells(str(path), ReadOptions(header=True), pytest.fail, cells_max=10_000).columns
    assert list(zip(orders, cities, strict=True)) == rows
    assert len(set(map(id, cities))) == 3
