"""What `make bench` does around its runs: their order, the image, the shaping method, and resuming."""

import shlex
from itertools import groupby

import msgspec
import pytest
from click.testing import CliRunner

from bench.cli import bench
from bench.report.headlines import report_subtitle
from bench.report.views import experiments_of
from bench.results import Failure, read_results, write_run
from bench.runs.planning import plan_suite
from bench.suites.config import ClusterShape, load_suite
from bench.targets import clusters
from deploy.containers.image import sources_digest

PROTOCOLS = ["multipaxos", "n2paxos", "mencius", "bodega", "raft"]


def test_each_cluster_answers_all_questions_and_the_protocols_take_turns(monkeypatch):
    monkeypatch.setattr(clusters, "check_driver", lambda _shape: None)
    plans = plan_suite(load_suite("variants")).plans
    deployments = [list(runs) for _, runs in groupby(plans, lambda plan: (plan.repetition, plan.deployment))]
    assert [runs[0].label for runs in deployments] == PROTOCOLS + PROTOCOLS[::-1] + PROTOCOLS
    assert [plan.experiment.name for plan in plans] == ["training", "serving", "region-loss"] * 15
    assert not any(plan.needs_new_deployment for plan in plans)


@pytest.mark.parametrize(("missing", "method"), [("", "netem"), ("this kernel has no netem", "relay")])
def test_packets_are_shaped_by_what_the_kernel_has(monkeypatch, missing, method):
    monkeypatch.setattr(clusters, "_netem", lambda *_: missing)
    assert clusters.shaping_of(ClusterShape(driver="docker", shaping="packets")) == method
    assert clusters.shaping_of(ClusterShape(driver="docker")) == "auto"


def test_without_docker_the_error_names_a_command_that_works(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("sys.argv", [".venv/bin/synod", "bench", "suite", "variants"])
    suites = []
    monkeypatch.setattr("bench.cli.execute", lambda suite, *_, **__: suites.append(suite))
    refused = CliRunner().invoke(bench, "suite variants")
    assert (refused.exit_code, suites) == (1, [])
    assert "docker is not installed" in refused.output
    program, _, *arguments = shlex.split(refused.output.splitlines()[-1])
    assert (program, CliRunner().invoke(bench, arguments).exit_code) == (".venv/bin/synod", 0)
    assert len(plan_suite(suites[0]).plans) == 45


@pytest.mark.parametrize(
    ("path", "is_stale"),
    [
        ("replica/node/new.py", True),
        ("deploy/Dockerfile", True),
        ("constraints.txt", True),
        ("README.md", False),
        ("replica/__pycache__/new.pyc", False),
        ("deploy/certs/client.key", False),
    ],
)
def test_an_image_is_stale_only_after_a_change_to_what_it_runs(tmp_path, path, is_stale):
    before = sources_digest(tmp_path)
    (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / path).write_text("new")
    assert (sources_digest(tmp_path) != before) == is_stale


@pytest.mark.heavy
def test_resume_continues_only_unfinished_results_of_the_same_suite(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    numbers = iter(range(9))
    monkeypatch.setattr("bench.cli.default_directory", lambda name: tmp_path / "results" / f"{name}-{next(numbers)}")
    experiment = '[[experiments]]\nname = "{}"\nload = {{ loop = "open", rate = 20, seconds = 0.5 }}\n'
    head = 'summary = "all three"\nrepetitions = 1\n[[targets]]\ntarget = "simulated"\n'
    (tmp_path / "mine.toml").write_text(head + "".join(map(experiment.format, "abc")))

    def subtitles_after(options=""):
        CliRunner().invoke(bench, f"suite mine.toml --resume --no-report {options}", catch_exceptions=False)
        stored = map(read_results, sorted(tmp_path.glob("results/*")))
        return [report_subtitle(each.manifest, experiments_of(each)) for each in stored]

    assert subtitles_after("--for 0.001") == [""]
    assert subtitles_after("--only a --only b") == ["", "a · b"]
    assert subtitles_after() == ["all three", "a · b"]
    assert subtitles_after() == ["all three", "a · b", "all three"]
    last = read_results(max(tmp_path.glob("results/*")))
    write_run(last.path, msgspec.structs.replace(last.runs[0], failure=Failure(reason="it always fails")))
    assert len(subtitles_after()) == 4
