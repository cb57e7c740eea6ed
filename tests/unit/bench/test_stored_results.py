"""Tests that the results which earlier releases wrote still open. The archives are never changed."""

import csv
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.results import read_results

ARCHIVES = sorted((Path(__file__).parents[2] / "formats" / "results").glob("*.tar.xz"))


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
