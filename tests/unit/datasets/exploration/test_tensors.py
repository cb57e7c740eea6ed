"""Tables with a tensor column, whose type has a permutation when it is made from a NumPy array."""

import numpy as np
import pyarrow as pa
import pytest

from synod.datasets.exploration import diff, profile


def with_tensors(directory, first, axes):
    values = np.arange(18.0).reshape(3, 2, 3)
    values[0, 0, 1] = first
    tensors = pa.FixedShapeTensorArray.from_numpy_ndarray(values.transpose(axes))
    return directory({"t.parquet": {"id": [1, 2, 3], "t": tensors}})


@pytest.fixture(params=[(0, 1, 2), (0, 2, 1)], ids=["in order", "transposed"])
def axes(request):
    return request.param


def test_they_can_be_profiled(directory, axes):
    assert [column.name for column in profile(with_tensors(directory, 1, axes)).columns] == ["id", "t"]


@pytest.mark.parametrize("key", [None, "id"])
def test_a_diff_finds_a_changed_tensor(directory, axes, key):
    found = diff(with_tensors(directory, 1, axes), with_tensors(directory, -1, axes), key=key)
    assert (found.added, found.removed, found.changed) == ((0, 0, 1) if key else (1, 1, 0))
