"""Other systems as benchmark targets: a small store, and the ZooKeeper example."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from rich.console import Console

from bench.cli import bench
from bench.load.plugins import import_plugin
from bench.results import read_results
from bench.runs.inputs import input_digests
from bench.runs.planning import plan_suite
from bench.runs.progress import ProgressDisplay, SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import SuiteError, parse_suite
from bench.targets import known_targets, member_process
from tests.integration.bench.plugin_targets_support import ROOT, SOURCE, STORE

pytestmark = pytest.mark.heavy


def suite_of(target=STORE, options=None, **experiment):
    entry = {"target": target, "cluster": {"replicas": 1, "options": options or {}}}
    return parse_suite({"repetitions": 1, "targets": [entry], "experiments": [{"name": "x", **experiment}]})


async def run_once(suite, directory):
    await run_suite(suite, Settings(directory=directory), SilentProgress())
    return read_results(directory).runs[0]


@pytest.mark.parametrize(("log", "answer"), [("log", "ok"), ("/dev/null", "violation")])
async def test_a_plugin_gets_the_workload_the_faults_and_a_verdict(tmp_path, log, answer):
    faults = [
        {"at_s": at_s, "kind": kind, "replica": "leader", "for_s": 0.3}
        for at_s, kind in ((0.2, "kill"), (1.5, "pause"), (2.5, "stop"))
    ]
    suite = suite_of(
        options={"log": log},
        workload="ycsb-a",
        changes={"keys": 50, "value.bytes": 16, "mix": {"read": 0.6, "write": 0.3, "delete": 0.1}},
        load={"loop": "open", "rate": 50.0, "seconds": 5.0, "warm_up_s": 0.0},
        faults=faults,
    )
    run = await run_once(suite, tmp_path)
    assert (run.failure, run.verdict.answer) == (None, answer)
    assert [(fault.error, fault.pause_ms > 150) for fault in run.faults] == [("", True)] * 3
    assert {usage.name for usage in run.resources} == {"replica 1", "generator 1", "machine"}


async def test_lost_writes_are_found_although_the_workload_never_reads(tmp_path):
    suite = suite_of(
        options={"log": "/dev/null"},
        workload="writes",
        load={"loop": "open", "rate": 50.0, "seconds": 4.0, "warm_up_s": 0.0},
        faults=[{"at_s": 2.0, "kind": "kill", "replica": 1}],
    )
    run = await run_once(suite, tmp_path)
    assert (run.failure, run.verdict.answer) == (None, "violation")


@pytest.mark.parametrize(("retry_s", "stall_s", "answer"), [(0.0, 600.0, "ok"), (600.0, 3.0, "unknown")])
async def test_a_failed_final_read_is_retried_and_never_fails_the_run(tmp_path, monkeypatch, retry_s, stall_s, answer):
    client = import_plugin(STORE).client  # generators import their own
    get = client.get

    async def fail_once(*_):
        monkeypatch.setattr(client, "get", get)
        raise ConnectionError("no leader yet")

    monkeypatch.setattr(client, "get", fail_once)
    monkeypatch.setattr("bench.verdicts.read_back.RETRY_S", retry_s)
    monkeypatch.setattr("bench.verdicts.read_back.STALL_S", stall_s)
    suite = suite_of(
        workload="writes",
        load={"loop": "open", "rate": 50.0, "seconds": 3.0, "warm_up_s": 0.0},
        faults=[{"at_s": 0.1, "kind": "pause", "replica": 1, "for_s": 0.1}],
    )
    run = await run_once(suite, tmp_path)
    assert (run.failure, run.verdict.answer) == (None, answer)
    assert ("no leader yet" in run.verdict.reason) == (answer == "unknown")


async def test_a_member_that_cannot_start_fails_the_run_with_its_output(tmp_path, capsys):
    run = await run_once(suite_of(options={"log": "missing/log"}), tmp_path)
    assert "replica 1 died" in run.failure.reason
    assert "FileNotFoundError" in run.failure.logs["replica 1"][-1]
    ProgressDisplay(Console()).ended(run, 1.0)
    assert "replica 1: FileNotFoundError" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"target": "missing.py:Store"}, "cannot be loaded: FileNotFoundError"),
        ({"target": f"{SOURCE}:LineClient"}, "not a subclass"),
        ({"target": f"{SOURCE}:PluginTarget"}, "lacks the methods command, role, url, version"),
        ({"options": {"lgo": "x"}}, "does not take lgo"),
        ({"workload": "transactions"}, "does not execute mix.transaction"),
        ({"cluster": {"durability": "none"}}, "durability = sync"),
        ({"cluster": {"driver": "docker"}}, "--driver process or namespace"),
        ({"cluster": {"topology": "wan3#ohio"}}, "use --shaping relay"),
        ({"faults": [{"at_s": 1, "kind": "drop", "replica": 1}]}, "only the faults kill"),
    ],
)
def test_what_a_plugin_cannot_do_is_refused_before_the_start(fields, message):
    with pytest.raises(SuiteError, match=message):
        plan_suite(suite_of(**fields))


def test_a_plugin_that_listens_on_loopback_gets_no_topology(monkeypatch):
    monkeypatch.delattr(import_plugin(STORE), "uses_member_hosts")
    with pytest.raises(SuiteError, match="does not set uses_member_hosts"):
        plan_suite(suite_of(cluster={"topology": "wan3#ohio", "driver": "namespace", "shaping": "relay"}))


def test_an_entry_point_names_a_target_and_its_source_has_a_digest(tmp_path, monkeypatch):
    shutil.copy(SOURCE, tmp_path / "installed_line_store.py")
    (tmp_path / "lines-1.dist-info").mkdir()
    (tmp_path / "lines-1.dist-info/entry_points.txt").write_text(
        "[synod.bench_targets]\nlines = installed_line_store:LineStore\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    assert "lines" in known_targets()
    installed, by_file = (plan_suite(suite_of(name)).plans[0] for name in ("lines", STORE))
    assert input_digests(installed)["plugin"] == input_digests(by_file)["plugin"]


def test_a_member_does_not_outlive_a_killed_benchmark(tmp_path):
    script = Path(member_process.__file__).read_text() + (
        "member = MemberProcess(['sh', '-c', 'exec sleep 600 > alive'], Path('log'))\nprint(flush=True)\ninput()"
    )
    os.mkfifo(tmp_path / "alive")
    with (
        subprocess.Popen(
            [sys.executable, "-c", script], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as harness,
        (tmp_path / "alive").open() as alive,
    ):
        harness.stdout.readline()
        harness.kill()
        assert not alive.read()  # which returns when the member has exited


def run_example(name, directory):
    path = str(ROOT / "examples/zookeeper" / name)
    if not (Path("/usr/share/java/zookeeper.jar").exists() and shutil.which("etcd")):
        pytest.skip("needs etcd, and Debian's default-jre-headless and libzookeeper-java")
    result = CliRunner().invoke(
        bench, ["suite", path, "--repetitions=1", f"--into={directory}"], catch_exceptions=False
    )
    return result, read_results(directory).runs


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_one_report_has_synod_etcd_and_zookeeper_without_their_leader(tmp_path):
    result, runs = run_example("failover.toml", tmp_path)
    assert result.exit_code == 0, result.output
    assert [run.deployment.target for run in runs] == ["synod", "etcd", "ZooKeeper"]
    for run in runs:
        assert (run.verdict.answer, run.verdict.digests, run.faults[0].error) == ("ok", "agree", "")
        assert (
            f"{run.deployment.label}: kill {run.faults[0].replica} (leader)" in (tmp_path / "report.html").read_text()
        )


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_zookeepers_reads_at_a_lagging_follower_are_stale_without_sync(tmp_path):
    result, runs = run_example("stale-reads.toml", tmp_path)
    assert (result.exit_code, [run.verdict.answer for run in runs]) == (1, ["ok", "violation"]), result.output
    assert runs[1].verdict.reason.startswith("get(")
