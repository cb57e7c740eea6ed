"""Tests of load from etcd's Go client, and of resident deployments."""

import pytest

from bench.load import etcd_client
from bench.load.generator_pool import LoadError
from bench.report.views import experiments_of
from bench.results import read_results
from bench.runs.planning import plan_suite
from bench.suites.config import Load, SuiteError, load_suite, parse_suite
from bench.targets.gateway import GatewayTarget
from bench.workloads.config import load_workload
from replica.client import connect_async
from tests.integration.bench.runs_support import processes_of, synod_bench
from tests.support.nodes import nodes

pytestmark = pytest.mark.heavy

needs_go = pytest.mark.skipif(bool(etcd_client.unavailable_reason()), reason=etcd_client.unavailable_reason())

SUITE = """
repetitions = 1
targets = [{ target = "gateway", protocol = "multipaxos" }, { target = "gateway", protocol = "raft" }]

[[experiments]]
name = "requests"
resident = true
changes = { keys = 50, "scans.length" = 10 }
sweep = { axis = "load.request", values = ["page", "count", "get", "cas", "put", "batch"] }
load = { in_flight = 3, seconds = 0.5, warm_up_s = 0.1, cool_down_s = 0.0 }
"""


def test_without_go_the_suite_skips_its_experiments_and_runs_the_rest(monkeypatch):
    monkeypatch.setattr(etcd_client.shutil, "which", lambda _: None)
    planned = plan_suite(load_suite("gateway"))
    assert {plan.experiment.name for plan in planned.plans} == {"unary"}
    skipped = {each.experiment for each in planned.skipped if "needs Go" in each.reason}
    assert skipped == {"page", "count", "get", "cas", "put", "batch"}


def test_short_runs_alternate_around_etcd_and_include_synods_checkpoints(monkeypatch):
    monkeypatch.setattr("bench.runs.planning._skip_reason", lambda _plan, _target: "")
    plans = plan_suite(load_suite("gateway")).plans
    puts = [plan for plan in plans if plan.experiment.name == "put" and plan.point.value == 1]
    synod, etcd, control, *second = (plan.label for plan in puts[:6])
    assert second == [control, etcd, synod]
    assert len(puts) == 3 * 12
    assert {plan.experiment.name for plan in plans if plan.label == control} == {
        "page",
        "count",
        "get",
        "cas",
        "put",
        "batch",
    }
    assert len({plan.deployment for plan in puts}) == 3
    longest_interval_s = 2 * puts[0].shape.node["storage"]["state_commit_ms"] / 1000
    assert all(plan.load.warm_up_s + plan.load.seconds > longest_interval_s for plan in plans)


@pytest.mark.parametrize(
    ("experiment", "message"),
    [
        ({"load": {"request": "get", "loop": "open"}}, "closed loop"),
        ({"load": {"request": "get"}, "cluster": {"consistency": "stale"}}, "linearizable reads"),
        ({"load": {"request": "page"}, "changes": {"keys": 20}}, "a page cannot be longer"),
    ],
)
def test_settings_that_the_go_client_lacks_are_rejected(experiment, message):
    with pytest.raises(SuiteError, match=message):
        plan_suite(parse_suite({"targets": [{"target": "gateway"}], "experiments": [{"name": "x", **experiment}]}))


@needs_go
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_every_request_is_measured_with_its_costs_and_each_cluster_starts_once(tmp_path, monkeypatch):
    started, start = [], GatewayTarget.start
    monkeypatch.setattr(GatewayTarget, "start", lambda self, home: (started.append(self.protocol), start(self, home)))
    (tmp_path / "suite.toml").write_text(SUITE)
    done = synod_bench("suite", str(tmp_path / "suite.toml"), "--no-report", "--into", str(tmp_path / "results"))
    assert done.exit_code == 0, done.output
    assert started == ["multipaxos", "raft"]
    assert "server CPU µs/request" in done.output
    (view,) = experiments_of(read_results(tmp_path / "results"))
    assert len(view.points) == 12
    for point in view.points:
        assert point.cpu_us(generator=False) > 0
        assert point.memory_mb > 10
        assert point.runs[0].verdict.digests == "agree"
    assert not processes_of(tmp_path)


@needs_go
@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_a_wrong_response_fails_the_run(tmp_path):
    workload, load = load_workload("uniform", {"keys": 20}), Load(request="count", in_flight=1, seconds=5.0)
    async with nodes(tmp_path, etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        endpoints = ",".join(client for _, client in cluster.members.values())
        async with (
            etcd_client.run_generator(endpoints, workload, load, 1) as generator,
            connect_async(endpoints) as store,
        ):
            await store.delete("/registry/20x128/00000003")
            with pytest.raises(LoadError, match="counted 19 keys of 20"):
                await generator.finish(generator.start())
