"""Benchmarks of every kind of target through the packet relay, and the warning where messages are dropped instead."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.results import merged_latencies, percentile_ms, read_results
from tests.integration.bench.plugin_targets_support import ROOT, STORE
from tests.support.links import relay_skip_reason, write_topology

pytestmark = pytest.mark.timeout(900)

ROUND_TRIP_MS = 30
ZOOKEEPER = f"{ROOT}/examples/zookeeper/zookeeper.py:ZooKeeper"


def benchmark(directory, *options):
    """Return the only run, and what was printed."""
    topology = write_topology(directory, ROUND_TRIP_MS, loss=0.001)
    load = ("--workload=writes", "--clients=b=1", "--in-flight=2", "--seconds=2", "--repetitions=1", "--no-ceilings")
    result = CliRunner().invoke(
        bench, ["run", *load, f"--topology={topology}", f"--into={directory / 'results'}", *options]
    )
    assert result.exit_code == 0, result.output
    [run] = read_results(directory / "results").runs
    return run, " ".join(result.output.split())


@pytest.mark.skipif(bool(relay_skip_reason()), reason=relay_skip_reason())
@pytest.mark.parametrize(
    ("target", "driver"),
    [
        pytest.param(STORE, "namespace", marks=pytest.mark.heavy, id="plug-in"),
        pytest.param(ZOOKEEPER, "namespace", marks=pytest.mark.slow, id="zookeeper"),
        *(pytest.param(target, "namespace", marks=pytest.mark.slow) for target in ("synod", "gateway", "etcd")),
        *(pytest.param(target, "docker", marks=pytest.mark.docker) for target in ("synod", "etcd")),
    ],
)
def test_every_target_gets_the_topology_and_its_result_names_the_method(tmp_path, request, monkeypatch, target, driver):
    if target == "etcd" and not shutil.which("etcd"):
        pytest.skip("needs etcd")
    if target == ZOOKEEPER and not Path("/usr/share/java/zookeeper.jar").exists():
        pytest.skip("needs Debian's default-jre-headless and libzookeeper-java")
    monkeypatch.setattr("deploy.emulation.packet_links.LATE_SHARE_MAX", -1)  # any relay counts as behind
    options = [f"--target={target}", f"--driver={driver}", "--shaping=relay", "--congestion-control=reno"]
    if driver == "docker":
        options.append(f"--image={request.getfixturevalue('image')}")
    run, output = benchmark(tmp_path, *options, "--no-report")
    assert (run.failure, run.verdict.answer, run.network.message_loss) == (None, "ok", "")
    assert {link.client for link in run.network.links} == {False, True}
    assert all(link.achieved_ms >= link.declared_ms for link in run.network.links)
    assert percentile_ms(merged_latencies(run), 50) >= ROUND_TRIP_MS
    assert run.leader in {"a", "b", "c"}
    assert "links shaped by: relay with TCP reno" in output
    assert "the packet relay fell behind" in output


@pytest.mark.heavy
@pytest.mark.parametrize("target", ["synod", "simulated"])
def test_dropping_whole_messages_is_reported_with_the_option_that_drops_packets(tmp_path, target):
    run, output = benchmark(tmp_path, f"--target={target}", "--report")
    assert not run.network.fallback
    for text in (output, (tmp_path / "results/report.html").read_text()):
        assert "drops whole messages" in text
        assert "--shaping relay" in text
