"""Tests that the results which earlier releases wrote still open. The archives are never changed."""

import csv
import json
import shutil
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.results import read_results
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import parse_suite

ARCHIVES = sorted((Path(__file__).parents[3] / "formats" / "results").glob("*.tar.xz"))


@pytest.mark.slow
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name)
def test_results_of_an_earlier_release_are_reported_and_exported(archive, tmp_path):
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path, filter="data")
    directory, table = tmp_path / "results", tmp_path / "table.csv"
    stored = read_results(directory)
    assert stored.runs
    assert not stored.problems
    for arguments in (["report", directory], ["export", directory, "--csv", table]):
        done = CliRunner().invoke(bench, [*map(str, arguments)], catch_exceptions=False)
        assert done.exit_code == 0, done.output
    assert "linearizable" in (directory / "report.html").read_text()
    assert all(float(row["run_p99_ms"]) > 0 for row in csv.DictReader(table.read_text().splitlines()))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name)
def test_every_run_of_an_earlier_release_is_read(archive, tmp_path):
    with tarfile.open(archive) as tar:
        tar.extractall(tmp_path, filter="data")
    stored = read_results(tmp_path / "results")
    assert not stored.problems
    assert len(stored.runs) == len(list(tmp_path.glob("results/runs/*.json"))) > 0


@pytest.mark.parametrize(
    ("protocol", "workload", "cluster", "differs"),
    [
        ("multipaxos", "uniform", {"topology": "wan3"}, True),
        ("multipaxos", "uniform", {"consistency": "stale"}, True),
        ("bodega", "uniform", {"topology": "wan3", "simulated": {"leader_reads": 1}}, True),
        ("multipaxos", "uniform", {"topology": "wan3", "simulated": {"leader_reads": 1}}, False),
        ("multipaxos", "writes", {"topology": "wan3"}, False),
        ("multipaxos", "uniform", {}, False),
        ("epaxos", "uniform", {"topology": "wan3"}, False),
    ],
)
async def test_a_comparison_says_if_simulated_reads_were_routed_otherwise(
    tmp_path, protocol, workload, cluster, differs
):
    load = {"loop": "open", "rate": 50, "seconds": 1, "warm_up_s": 0}
    experiment = {"name": "run", "workload": workload, "changes": {"keys": 20}, "cluster": cluster, "load": load}
    targets = [{"target": "simulated", "protocol": protocol}]
    suite = parse_suite({"repetitions": 1, "targets": targets, "experiments": [experiment]})
    old, new = tmp_path / "old", tmp_path / "new"
    await run_suite(suite, Settings(directory=new, ceilings=False), SilentProgress())
    shutil.copytree(new, old)

    def mentions_routing(*sides):
        done = CliRunner().invoke(bench, ["compare", *map(str, sides)], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return "routed" in done.output

    assert not mentions_routing(old, new)
    (path,) = old.glob("runs/*.json")
    run = json.loads(path.read_text())
    run["deployment"].pop("reads_rerouted", None)
    path.write_text(json.dumps(run))
    assert mentions_routing(old, new) == mentions_routing(new, old) == differs
