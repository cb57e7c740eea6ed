"""The advisor's table of requests agrees with what the calls send."""

from typing import get_args

import pytest

from bench.advisor.call_costs import COSTS
from bench.workloads.calls import CALLS
from bench.workloads.config import Kind

from .metered_calls import count_requests


def test_every_call_and_operation_has_a_cost():
    assert COSTS.keys() == {*CALLS, *get_args(Kind)}


@pytest.mark.heavy
def test_the_table_has_the_counted_requests(tmp_path):
    counted = count_requests(tmp_path)
    assert {call: cost[:3] for call, cost in counted.items()} == {call: COSTS[call][:3] for call in CALLS}
