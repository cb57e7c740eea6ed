"""The features of a table's cells, and what they cost."""

import tracemalloc
from unittest.mock import Mock

import numpy as np
import pytest

from synod.datasets.detection import Table, profile, values
from synod.datasets.detection.profile import NAMES, Profile
from tests.unit.datasets.detection.tables import orders, with_errors


def test_a_cell_has_the_same_features_in_the_table_and_when_it_is_measured_again():
    table = Table.of(with_errors(orders()))
    cells = np.arange(0, table.rows * len(table.columns), 3)
    columns, rows = np.divmod(cells, table.rows)
    made = Profile(table)
    stored = made.select(cells)
    measured = made.measure((row, column, table.value(row, column)) for row, column in zip(rows, columns, strict=True))
    assert np.array_equal(stored.dense, measured.dense)
    assert np.array_equal(stored.wide.toarray(), measured.wide.toarray())
    tokens, weights = np.arange(len(made.tokens)), np.linspace(0, 1, len(made.tokens))
    assert np.allclose(made.weigh_tokens(tokens, weights)[cells], stored.wide @ weights)


def test_the_features_do_not_depend_on_the_blocks_of_values(monkeypatch):
    table = Table.of(with_errors(orders()))
    cells = np.arange(table.rows * len(table.columns))
    whole = Profile(table)
    monkeypatch.setattr(values, "BLOCK_VALUES", 7)
    in_blocks = Profile(table)
    assert np.array_equal(in_blocks.dense(cells), whole.dense(cells))
    assert in_blocks.tokens == whole.tokens


@pytest.mark.parametrize(("module", "name"), [(values, "shape"), (profile, "_tokens")])
def test_the_shapes_and_tokens_of_ten_times_as_many_ids_cost_no_more_calls(monkeypatch, module, name):
    counts = []
    for rows in (500, 5000):
        with monkeypatch.context() as patch:
            patch.setattr(module, name, spy := Mock(wraps=getattr(module, name)))
            Profile(Table.of({"id": [str(7 * row) for row in range(rows)]}))
        counts.append(spy.call_count)
    assert 0 < counts[1] <= counts[0] + 10


def test_a_profile_never_takes_as_many_bytes_as_a_matrix_of_all_features():
    table = Table.of({name: cells * 50 for name, cells in orders(400).items()})
    tracemalloc.start()
    try:
        Profile(table)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 * len(NAMES) * table.rows * len(table.columns)
