"""The users of a metadata mix, who each stay at one replica, are dealt evenly over the nearest ones."""

from collections import Counter
from itertools import cycle, islice
from types import SimpleNamespace

import pytest

from bench.runs.planning import resolve
from bench.runs.routes import plan_routes
from bench.suites.config import load_suite, parse_suite
from deploy.emulation.topology import load_topology
from replica.consensus.registry import find_protocol


@pytest.mark.parametrize(("users", "processes"), [(5, 1), (5, 2), (10, 2), (10, 3), (15, 5)])
def test_each_replica_gets_as_many_users_whatever_the_number_of_generators(users, processes):
    experiment = {"name": "x", "workload": "training", "load": {"in_flight": users, "processes": processes}}
    suite = parse_suite({"targets": [{"protocol": "mencius"}], "experiments": [experiment]})
    plan = resolve(suite.experiments[0], suite.targets[0], "", repetition=0, seed=1)
    target = SimpleNamespace(
        cluster=None,
        rpc="session",
        capabilities=find_protocol("mencius").capabilities,
        url=lambda _: "any",
        nearest_urls=lambda _: [*"abcde"],
    )
    routes = zip(plan_routes(plan, target, None), plan.in_flight_by_generator(), strict=True)
    homes = Counter(url for route, count in routes for url in islice(cycle(route.nearest_urls), count))
    assert homes == dict.fromkeys("abcde", users // 5)


@pytest.mark.parametrize("name", ["demo", "variants"])
def test_the_users_of_the_default_suites_have_one_nearest_replica(name):
    suite = load_suite(name)
    plans = [
        resolve(each, entry, "", repetition=0, seed=1)
        for each in suite.experiments
        if not each.sweep
        for entry in suite.targets
    ]
    mixes = [plan for plan in plans if plan.workload.calls]
    assert mixes
    for plan in mixes:
        topology = load_topology(plan.shape.topology)
        assert sorted(map(topology.region_of, range(plan.shape.replicas))) == sorted(plan.regions)
        assert len(set(plan.in_flight_by_generator())) == 1
