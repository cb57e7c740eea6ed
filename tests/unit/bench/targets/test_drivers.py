"""Tests of benchmark options for clusters in containers and network namespaces."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.cli import _apply_overrides
from bench.suites.config import ClusterShape, TargetEntry, load_suite
from bench.targets.base import TargetUnavailable
from bench.targets.synod import SynodTarget
from bench.workloads.config import load_workload


def options(**given: str) -> dict[str, object]:
    nothing: dict[str, object] = {"seconds": None, "repetitions": None, "seed": None, "targets": (), "protocols": ()}
    return nothing | {"driver": None, "shaping": None} | given


def test_driver_options_apply_to_every_experiment() -> None:
    suite = _apply_overrides(load_suite("quick"), options(driver="namespace", shaping="transport"))
    assert {each.cluster.driver for each in suite.experiments} == {"namespace"}
    assert {each.cluster.shaping for each in suite.experiments} == {"transport"}
    assert _apply_overrides(load_suite("quick"), options()).experiments == load_suite("quick").experiments


def test_results_record_the_driver() -> None:
    assert SynodTarget(TargetEntry(target="synod"), ClusterShape(driver="docker")).describe().driver == "docker"
    assert SynodTarget(TargetEntry(target="synod"), ClusterShape()).describe().driver == "process"


def test_docker_without_an_engine_is_rejected_before_anything_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    target = SynodTarget(TargetEntry(target="synod"), ClusterShape(driver="docker"))
    with pytest.raises(TargetUnavailable, match="docker is not installed"):
        target.refusal(load_workload("uniform"), [])
    target = SynodTarget(TargetEntry(target="synod"), ClusterShape())
    assert target.refusal(load_workload("uniform"), []) == ""
