"""A diff queries small versions where they are in memory, and copies larger ones into DuckDB, with the same result."""

import numpy as np
import pyarrow as pa
import pytest

from synod.datasets.exploration import diff, drift, sample_table, workspace

pytestmark = pytest.mark.heavy

ROWS = 2000


@pytest.fixture
def versions(directory, monkeypatch):
    """Two versions in several batches, with a column whose categories are counted in all rows."""
    monkeypatch.setattr(drift, "SAMPLE_ROWS", 100)
    monkeypatch.setattr(sample_table, "BATCH_ROWS", 300)
    codes = np.random.default_rng(0).integers(500, size=ROWS)
    blanks = [None, "", " ", "\u00a0"] * 10
    tables = (
        {"id": range(ROWS), "code": [*blanks, *(f"a{n}" for n in codes[len(blanks) :])]},
        {"id": range(5, ROWS + 5), "code": [f" {'ab'[n % 2]}{n}\u2003" for n in codes]},
    )
    return [directory({"t.parquet": pa.table(each).to_pydict()}) for each in tables]


@pytest.fixture
def statements(monkeypatch):
    """The statements that DuckDB has executed."""
    found, create = [], workspace.Workspace.__init__

    class Recorder:
        def __init__(self, connection):
            self._connection = connection

        def __getattr__(self, name):
            return getattr(self._connection, name)

        def execute(self, statement, *parameters):
            found.append(statement)
            return self._connection.execute(statement, *parameters)

    monkeypatch.setattr(workspace.Workspace, "__init__", lambda self, one, file: create(self, Recorder(one), file))
    return found


def count_copies(statements):
    return sum(each.startswith("INSERT") and each.endswith("FROM batch") for each in statements)


def test_a_diff_by_key_copies_no_small_version_into_the_database(versions, statements):
    found = diff(*versions, key="id")
    assert (found.added, found.removed, found.changed) == (5, 5, ROWS - 5)
    assert found.drift[0].summary.endswith("have new ones")
    assert count_copies(statements) == 0


def test_larger_versions_are_copied_and_have_the_same_diff(versions, statements, monkeypatch):
    expected = diff(*versions, key="id")
    monkeypatch.setattr(workspace, "VIEW_BYTES_MAX", 1000)
    assert diff(*versions, key="id") == expected
    assert count_copies(statements) == 4
