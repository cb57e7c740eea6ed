"""The fan-out benchmark runs to its end at a small size."""

import json
import subprocess
import sys

import pytest

from bench.micro import go
from bench.micro.micro_fanout.__main__ import ELECTIONS, RESUME
from tests.support.etcd_tools import needs_etcd

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SMALL = "--clients 4 --watches 40 --hot-puts 2 --puts 20 --leases 8 --waiters 6 --seconds 1 --repetitions 1 --json"


@pytest.mark.parametrize("system", ["native", "synod", pytest.param("etcd", marks=needs_etcd)])
def test_every_step_is_measured_through_a_leader_kill(system):
    if system != "native" and not go.has_etcd_client():
        pytest.skip(go.NO_ETCD_CLIENT)
    command = [sys.executable, "-m", "bench.micro.micro_fanout", *SMALL.split(), "--systems", system]
    (rows,) = json.loads(subprocess.check_output(command))[system]
    assert rows[ELECTIONS] >= 1
    assert rows[RESUME] > 0
