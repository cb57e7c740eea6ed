"""A summary does not depend on how its rows were grouped."""

import pytest

from synod.metadata.metrics.summaries import add_points, latest_point
from synod.metadata.model import Point


@pytest.mark.parametrize("mlflow_step", [0, 1])
def test_of_native_points_with_one_step_and_time_the_last_is_mlflows_latest(mlflow_step):
    before = add_points(None, "loss", [Point(mlflow_step, 3.0, 10)], 1, from_mlflow=True)
    first, second = Point(1, 5.0, 20), Point(1, 1.0, 20)
    together = add_points(before, "loss", [first, second], 3)
    apart = add_points(add_points(before, "loss", [first], 2), "loss", [second], 3)
    assert latest_point(apart) == latest_point(together) == second
