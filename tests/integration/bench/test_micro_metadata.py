"""Short runs of the metadata benchmarks, which must lose no data on any system."""

import argparse
import sys
from typing import Any

import pytest

from bench.micro.micro_metadata import compare, many_points, organisation, organisation_load
from bench.micro.micro_metadata.databases import PostgreSQLUnavailable


def run_benchmark(module: Any, arguments: list[str]) -> tuple[dict[str, Any], str, bool]:
    parser = argparse.ArgumentParser()
    module.add_options(parser)
    options = parser.parse_args(arguments)
    options.replicas, options.directory, options.json = 1, None, False
    measured: tuple[dict[str, Any], str, bool] = module.measure(options)
    return measured


@pytest.mark.heavy
@pytest.mark.timeout(300)
@pytest.mark.parametrize("other", ["sqlite", pytest.param("postgresql", marks=pytest.mark.slow)])
def test_acknowledged_writes_exist_on_both_systems(other):
    # Several callers in a process share its counters.
    arguments = [
        "--processes",
        "2",
        "--tasks",
        "3",
        "--repetitions",
        "2",
        "--seconds",
        "1",
        "--sides",
        f"synod,{other}",
    ]
    figures, table, good = run_benchmark(compare, arguments)
    assert good, figures
    if other in figures["skipped"]:
        pytest.skip(figures["skipped"][other])
    for side in ("synod", other):
        result = figures["sides"][side]
        assert len(result["per_s"]) == 2
        assert sum(result["kinds"].values()) > 0
        assert result["acknowledged"]["runs"] == result["found"]["runs"] > 0
        assert set(result["lost"].values()) == {0}
    assert figures["ratios"][f"synod / {other}"]["count"] == 2
    assert "95 % interval" in table


def test_an_unavailable_system_is_skipped_with_a_message(monkeypatch, capsys):
    def none(directory, connections):
        raise PostgreSQLUnavailable("there is no initdb")

    monkeypatch.setattr(compare, "postgresql", none)
    figures, table, good = run_benchmark(compare, ["--processes", "1", "--repetitions", "1", "--sides", "postgresql"])
    assert good
    assert figures["skipped"] == {"postgresql": "there is no initdb"}
    assert "skipped: there is no initdb" in table
    assert "skipped postgresql" in capsys.readouterr().err


@pytest.mark.heavy
@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak memory of other processes in /proc")
def test_the_consoles_whose_reads_are_counted_share_no_index(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    figures, _, good = run_benchmark(many_points, ["--points", "4000"])
    assert good
    assert figures["whole"]["a search"] == figures["tenth"]["a search"] > 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.heavy
@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak memory of other processes in /proc")
def test_the_soak_test_finds_every_point_and_notices_a_missing_one(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    run = organisation_load.Load.run

    def run_and_acknowledge_one_more(load, schedule, *, searching=True):
        load.acknowledged_points += searching
        return run(load, schedule, searching=searching)

    monkeypatch.setattr(organisation_load.Load, "run", run_and_acknowledge_one_more)
    monkeypatch.setattr(organisation, "COST_ROUNDS", 1)
    arguments = "--runs 4 --trainings 4 --native 2 --tokens 2 --seconds 0.5 --interval 60"
    figures, table, good = run_benchmark(organisation, arguments.split())
    result = figures["sides"]["Synod"]
    assert (result["points"], result["lost"], result["periods"][0]["errors"]) == (2 * 4 * 30 + 1, 1, [])
    assert not good
    assert "1 of 241 points lost" in table
    assert not (tmp_path / "index").exists()
