"""Tests of load generators inside containers and network namespaces."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.results import RunResult, read_results
from bench.targets import synod
from deploy import Cluster
from deploy.drivers.docker import LABEL
from deploy.emulation.topology import load_topology
from tests.support.containers import engine, namespaces_skip_reason


@pytest.fixture
def clusters(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Cluster]]:
    """Collect the clusters that a benchmark creates."""
    clusters: list[Cluster] = []

    class RecordingCluster(Cluster):
        @classmethod
        def create(cls, *arguments: Any, **options: Any) -> Cluster:
            clusters.append(super().create(*arguments, **options))
            return clusters[-1]

    monkeypatch.setattr(synod, "Cluster", RecordingCluster)
    yield clusters
    for cluster in clusters:
        if Cluster.exists(cluster.folder):
            cluster.down(timeout_s=0.0)


def run(directory: Path, *arguments: str) -> RunResult:
    """Execute one run, which must succeed."""
    brief = ("--warm-up", "1", "--no-ceilings", "--no-report", "--into", str(directory))
    done = CliRunner().invoke(bench, ["run", *brief, *arguments], catch_exceptions=False)
    (result,) = read_results(directory).runs
    assert result.failure is None, result.failure
    assert done.exit_code == 0, done.output
    return result


def assert_from_its_regions(found: RunResult, topology: str) -> None:
    """Check that every region had its own clients, over links at least as slow as configured."""
    assert found.deployment.placed
    regions = load_topology(topology).regions.names
    assert set(found.series.regions) == set(regions)
    assert all(sum(counts) for counts in found.series.regions.values())
    assert found.network is not None
    ways = [link for link in found.network.links if link.client]
    assert {link.one for link in ways} == set(regions)
    for link in ways:
        assert link.achieved_ms is not None
        assert link.achieved_ms >= 0.9 * link.declared_ms


@pytest.mark.timeout(300)
@pytest.mark.slow
def test_generators_run_in_namespaces_and_are_cleaned_up(tmp_path: Path, clusters: list[Cluster]) -> None:
    if reason := namespaces_skip_reason():
        pytest.skip(reason)
    result = run(tmp_path / "results", "--driver", "namespace", "--topology", "wan3", "--seconds", "2")
    assert_from_its_regions(result, "wan3")
    assert (result.verdict.answer, result.verdict.digests) == ("ok", "agree")
    visible = "".join(
        subprocess.run(["ip", *what], capture_output=True, text=True, check=True).stdout
        for what in (["netns", "list"], ["-br", "link"])
    )
    assert not [cluster for cluster in clusters if cluster.layout.cluster[:8] in visible]


@pytest.mark.docker
@pytest.mark.timeout(900)
def test_replicas_in_containers_agree_after_kills_and_partitions(
    image: str, tmp_path: Path, clusters: list[Cluster]
) -> None:
    result = run(
        tmp_path / "results",
        *("--driver", "docker", "--image", image, "--replicas", "5", "--topology", "wan5", "--seconds", "60"),
        *("--in-flight", "20", "--fault", "2s partition 1,2 for 4s", "--fault", "12s kill leader for 3s"),
    )  # fmt: skip
    assert_from_its_regions(result, "wan5")
    assert {event.kind for event in result.faults} >= {"kill", "partition"}
    assert (result.verdict.answer, result.verdict.digests) == ("ok", "agree"), result.verdict
    assert result.deployment.driver == "docker"
    cluster = clusters[-1]  # the previous one only validated the options
    ours = ("--filter", f"label={LABEL}={cluster.layout.cluster}", "--quiet")
    assert engine("ps", "--all", *ours) == ""
    assert engine("network", "ls", *ours) == ""
    assert engine("volume", "ls", *ours) == ""
