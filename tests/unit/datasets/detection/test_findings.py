"""The ranking of a table's findings."""

import numpy as np
import pytest

from synod.datasets.detection import Findings, Table


@pytest.mark.parametrize("limit", [None, 0, 1, 2, 3, 4, 5, 6, 7])
def test_equally_probable_errors_are_listed_in_the_order_of_their_cells(limit):
    table = Table.of({"a": ["a0", "a1", "a2"], "b": ["b0", "b1", "b2"]})
    probabilities = np.array([[0.6, 0.1], [0.9, 0.6], [0.6, 0.2]])
    found = Findings(table, probabilities, 0.5, np.zeros((3, 2), bool))
    assert [each.value for each in found.worst(limit)] == ["a1", "a0", "b1", "a2"][:limit]
