"""The helpers that `test_simulated_faults` shares with other tests."""

import msgspec

from bench.results import read_results
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import parse_suite
from bench.suites.faults import parse_fault

FOLLOWER_CHOICES = [
    (["kill follower", "kill follower"], [1, 3]),
    (["pause follower", "power-off follower"], [1, 3]),
    (["partition follower", "partition follower"], [1, 3]),
    (["partition 2,3", "kill follower"], [0, 3]),
    (["kill 1", "drop leader -> follower"], [1, 3]),
    (["kill 1", "heal", "kill follower"], [1, 0, 1]),
    (["slow follower 1ms", "slow follower 1ms"], [1, 1]),
    (["partition 3", "kill 1", "kill follower"], [0, 1, 3]),
    (["pause 1", "pause 3", "kill follower"], [1, 3, 1]),
]
"""Faults among three replicas, of which 2 leads, and the peer or else the replica that each resolves to."""


async def simulate(directory, *faults, protocol="multipaxos", seconds=4.0, rate=60.0, **fields):
    experiment = {
        "name": "x",
        "changes": {"keys": 20},
        "load": {"loop": "open", "rate": rate, "seconds": seconds, "warm_up_s": 0.0, "window_s": 0.5},
        "history": {"fraction": 1.0},
        "faults": [msgspec.to_builtins(parse_fault(fault)) for fault in faults],
        **fields,
    }
    targets = [{"target": "simulated", "protocol": protocol}]
    suite = parse_suite({"repetitions": 1, "targets": targets, "experiments": [experiment]})
    await run_suite(suite, Settings(directory=directory, ceilings=False), SilentProgress())
    (run,) = read_results(directory).runs
    assert run.failure is None
    assert [fault.error for fault in run.faults] == [""] * len(faults)
    return run
