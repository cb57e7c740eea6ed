"""Tests of the commands `synod model` and `synod advise`."""

import json

import click
import msgspec
import pytest
from click.testing import CliRunner, Result

from bench.model.calibration_files import store
from bench.model.cli import advise, model
from synod.cli import main

from .comparison_support import a_run, write_results
from .synod_model_support import MACHINE


@pytest.fixture
def calibrated(tmp_path):
    path = tmp_path / "calibration.json"
    store(path, MACHINE)
    return str(path)


def run(command: click.Command, *arguments: str) -> Result:
    return CliRunner().invoke(command, arguments)


def test_predict_prints_a_table_or_json(calibrated):
    arguments = ("predict", "--protocol", "multipaxos", "--calibration", calibrated, "--topology", "wan3")
    visible = run(model, *arguments)
    assert visible.exit_code == 0, visible.output
    assert "california ms" in visible.output
    points = json.loads(run(model, *arguments, "--in-flight", "1,64", "--json").output)
    assert [point["in_flight"] for point in points] == [1, 64]


@pytest.mark.parametrize("flags", [(), ("--json",), ("--study",), ("--rate", "100")])
@pytest.mark.parametrize(
    ("links", "ignored"),
    [
        ("", ""),
        ('[links."a.b"]\nloss = 0.1\njitter_ms = 1', "jitter and loss"),
        ('[link]\nloss = 0.1\n[links."a.b"]\njitter_ms = 0.01', "jitter"),
    ],
)
def test_predict_names_the_link_properties_that_it_ignores(calibrated, tmp_path, flags, links, ignored):
    topology = tmp_path / "net.toml"
    topology.write_text(f'[regions]\nnames = ["a", "b"]\n[round_trip_ms]\n"a.b" = 10\n{links}')
    constants = () if "--study" in flags else ("--calibration", calibrated)
    result = run(model, "predict", "--protocol", "multipaxos", "--topology", str(topology), *constants, *flags)
    assert result.exit_code == 0, result.output
    assert f"ignores the topology's {ignored}," in result.stderr if ignored else not result.stderr
    assert "ignores" not in result.stdout


@pytest.mark.parametrize(
    "command",
    [
        "model predict --protocol multipaxos --study",
        "model predict --protocol multipaxos --calibration {}",
        "advise --for metadata",
        "advise --consensus --wan --no-locality --write-heavy",
    ],
)
def test_every_prediction_refuses_links_with_a_bandwidth(calibrated, command):
    result = run(main, *command.format(calibrated).split(), "--topology", "edge")
    assert result.exit_code
    assert "cannot predict links with a limited bandwidth" in result.output


def test_the_breakdown_names_the_region_whose_latency_it_explains(calibrated):
    arguments = ("predict", "--protocol", "multipaxos", "--calibration", calibrated, "--topology", "wan3")
    [point] = json.loads(run(model, *arguments, "--in-flight", "3", "--json").output)
    region = point["regions"][0]
    assert sum(point["parts_ms"].values()) == pytest.approx(region["latency_ms"])
    assert f"latency breakdown in {region['region']} at" in run(model, *arguments, "--in-flight", "3").output


def test_predict_takes_its_parameters_from_a_workload(calibrated):
    visible = run(
        model, "predict", "--protocol", "multipaxos", "--calibration", calibrated, "--workload", "uniform", "--json"
    )
    assert visible.exit_code == 0, visible.output


def test_predict_shows_both_sets_of_study_constants():
    answers = json.loads(
        run(model, "predict", "--protocol", "multipaxos", "--replicas", "9", "--study", "--json").output
    )
    assert len({answer["constants"] for answer in answers}) == 2


def test_a_rate_beyond_capacity_reports_the_capacity():
    refused = run(model, "predict", "--protocol", "multipaxos", "--replicas", "9", "--study", "--rate", "1000000")
    assert refused.exit_code == 1
    assert "saturated at" in refused.output


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("--conflict", "2"), "conflict: 2 is not within [0, 1]"),
        (("--topology", "moon"), "there is no 'moon'"),
        (("--in-flight", "many"), "--in-flight"),
        (("--topology", "wan3", "--leader", "mars"), "leader: the topology has no region 'mars'"),
    ],
)
def test_bad_input_gives_a_one_line_error_that_names_it(calibrated, arguments, said):
    refused = run(model, "predict", "--protocol", "multipaxos", "--calibration", calibrated, *arguments)
    assert refused.exit_code == 1
    assert said in refused.output
    assert len(refused.output.strip().splitlines()) == 1


@pytest.mark.heavy
def test_figures_writes_plots_and_prints_the_formulas(tmp_path):
    visible = run(model, "figures", "--out", str(tmp_path))
    assert visible.exit_code == 0, visible.output
    assert {file.name for file in tmp_path.iterdir()} == {"lan.png", "wan.png", "epaxos-conflict.png"}
    assert "1.333" in visible.output


def test_advise_prints_the_recommendation_and_its_estimates():
    flags = ("--consensus", "--wan", "--locality", "--dynamic", "--region-failure")
    visible = run(advise, *flags)
    assert visible.exit_code == 0, visible.output
    assert "WPaxos" in visible.output
    assert "wpaxos" in visible.output
    assert "Extrapolating" in visible.output
    result = json.loads(run(advise, *flags, "--volatile", "--json").output)
    assert result["leaf"]["name"] == "wpaxos"
    assert result["extrapolating"] == []


def test_an_unanswered_question_is_an_error_without_a_terminal():
    refused = run(advise, "--consensus")
    assert refused.exit_code == 1
    assert "several regions" in refused.output


@pytest.fixture
def fake_calibration(monkeypatch):
    """Replace the calibration with one that returns given constants at once."""

    def of(*, others_cores: float = 0.0):
        result = msgspec.structs.replace(MACHINE, others_cores=others_cores)
        monkeypatch.setattr("bench.calibration.components.calibrate", lambda *_args, **_options: result)

    return of


def test_an_unreliable_calibration_warns_and_fails_with_strict(fake_calibration, tmp_path):
    path = tmp_path / "calibration.json"
    fake_calibration()
    calm = run(model, "calibrate", "--out", str(path), "--strict")
    assert calm.exit_code == 0, calm.output
    assert "unreliable:" not in calm.output
    path.unlink()
    fake_calibration(others_cores=1.5)
    refused = run(model, "calibrate", "--out", str(path), "--strict")
    assert refused.exit_code == 1
    assert "nothing was stored" in refused.output
    assert not path.exists()
    warned = run(model, "calibrate", "--out", str(path))
    assert warned.exit_code == 0
    assert "unreliable: other programs kept 1.5 of 2 cores busy" in warned.output
    assert path.exists()


def test_disagreements_merges_directories_by_largest_error(tmp_path, calibrated):
    directories = [write_results(tmp_path / name, a_run(1, off=off)) for name, off in (("good", 1.02), ("bad", 1.9))]
    page = tmp_path / "page.html"
    arguments = ("disagreements", *map(str, directories), "--calibration", calibrated)
    visible = run(model, *arguments, "--html", str(page))
    assert visible.exit_code == 0, visible.output
    assert "the largest 90%" in visible.output
    assert page.exists()
    points = json.loads(run(model, *arguments, "--json").output)["points"]
    assert [(point["results"], point["within_20_percent"]) for point in points] == [("bad", False), ("good", True)]


def test_disagreements_without_a_calibration_explains_how_to_create_one(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    refused = run(model, "disagreements", str(write_results(tmp_path / "some", a_run(1))))
    assert refused.exit_code == 1
    assert "synod model calibrate" in refused.output


def test_predict_does_not_warn_of_link_defaults_that_apply_to_no_link(calibrated, tmp_path):
    topology = tmp_path / "lan.toml"
    topology.write_text('[regions]\nnames = ["a"]\n[link]\nloss = 0.1')
    result = run(model, "predict", "--protocol", "multipaxos", "--calibration", calibrated, "--topology", str(topology))
    assert (result.exit_code, result.stderr) == (0, "")
