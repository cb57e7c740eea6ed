"""`synod.start_run` and `synod.download` in real processes: on the local store, and on a cluster with S3."""

import os
import re
import signal
import stat
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

import synod
from deploy import Cluster
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.s3 import s3_server
from tests.support.trainings import Workstation, local_replica_pid, stop_local_replica, wait_until

EXAMPLE = """
    pathlib.Path(f"{os.getpid()}").mkdir()
    os.chdir(f"{os.getpid()}")
    pathlib.Path("confusion.png").write_bytes(b"picture")
    pathlib.Path("checkpoint.pt").write_text(f"weights of {os.getpid()}")
    with synod.start_run("mnist", params={"opt": {"lr": 0.25}}) as run:
        say(run.id)
        input()
        for step in range(10):
            run.log_metrics({"loss": 1 / (1 + step)}, step=step)
        run.log_artifact("confusion.png")
        run.log_model("checkpoint.pt", name="classifier", aliases="production")
    assert synod.download("classifier@production").read_text().startswith("weights of")
    assert synod.download(run, "confusion.png").read_bytes() == b"picture"
"""


def run_twice_at_once(lab, **variables):
    trainings = [lab.start(EXAMPLE, **variables) for _ in range(2)]
    runs = [int(each.read_line()) for each in trainings]
    for each in trainings:
        each.resume()
    for each in trainings:
        each.succeeds()
    found = lab.md.find("synod.run", "name = 'mnist' AND params.opt.lr = 0.25 AND state = 'COMPLETE'")
    assert [each.id for each in found] == sorted(runs)
    assert [each.version for each in lab.md.versions("classifier")] == ["1", "2"]
    lab.check()
    return found


@pytest.fixture
def laptop(tmp_path):
    lab = Workstation(tmp_path, f"local:{tmp_path / 'home/store'}")
    yield lab
    lab.close()
    stop_local_replica(tmp_path / "home/store")


@pytest.mark.slow
def test_two_trainings_and_the_console_share_the_local_store(laptop, tmp_path):
    git = ["git", "-C", str(tmp_path), "-c", "user.name=test", "-c", "user.email=test@example.org"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "first"], check=True)
    commit = subprocess.run([*git, "rev-parse", "HEAD"], check=True, capture_output=True, text=True).stdout.strip()
    command = [sys.executable, "-m", "synod.cli", "console", "--port", "0", "--endpoints", "local:"]
    with subprocess.Popen(command, env=laptop.environment, stdout=subprocess.PIPE, text=True) as console:
        try:
            address = re.search(r"http://\S+/", console.stdout.readline())[0]
            first, second = run_twice_at_once(laptop, SYNOD_ENDPOINTS="")
            for page, text in (
                ("runs", "opt.lr"),
                (f"runs/{first.id}/files", "confusion.png"),
                (f"compare?runs={first.id},{second.id}", "opt.lr"),
                ("versions/classifier", "classifier@production"),
            ):
                with urlopen(address + page) as answer:
                    assert text in answer.read().decode()
        finally:
            console.terminate()
    facts = first.properties
    assert (facts["git_commit"], facts["host"], facts["duration_s"] > 0) == (commit, os.uname().nodename, True)
    assert "training_" in facts["command"]
    shown = laptop.command("md", "show", f"#{first.id % 2**40}")
    assert (shown["object"]["id"], shown["params"]) == (first.id, {"opt.lr": 0.25})


@pytest.mark.slow
def test_the_local_replica_ends_when_idle_and_comes_back_after_kill_9(laptop, tmp_path):
    directory = tmp_path / "home/store"
    training = laptop.start(
        """
        run = synod.start_run()  # without a block, so it has to reconnect while the interpreter exits
        run.log_metrics({"loss": 1.0})
        say(run.id)
        input()
        run.log_metrics({"loss": 0.5})
        """,
        SYNOD_LOCAL_IDLE_S="2",
    )
    run = int(training.read_line())
    address = directory / "address.json"
    assert stat.S_IMODE(address.stat().st_mode) == 0o600
    stranger = synod.connect(re.search(r"127\.0\.0\.1:\d+", address.read_text())[0])
    with stranger, pytest.raises(synod.Unauthenticated):
        stranger.get("k")
    os.kill(local_replica_pid(directory), signal.SIGKILL)
    training.resume()
    training.succeeds()
    wait_until(lambda: local_replica_pid(directory) is None, "the idle replica ends")
    assert (laptop.md.get(run).state, laptop.steps(run)) == ("COMPLETE", [0, 1])


@pytest.mark.peers
@pytest.mark.timeout(600)
def test_three_replicas_with_files_on_s3(tmp_path, tmp_path_factory):
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    with s3_server(tmp_path_factory.mktemp("s3")) as url:
        try:
            cluster.up()
            lab = Workstation(tmp_path, ",".join(cluster.endpoints))
            try:
                run_twice_at_once(lab, SYNOD_ARTIFACTS="s3://models/team", AWS_ENDPOINT_URL=url)
                assert lab.md.resolve("classifier@production").uri.startswith("s3://models/team/")
                assert not Path(tmp_path / "home/artifacts").exists()
            finally:
                lab.close()
        finally:
            cluster.down(timeout_s=5.0)


def test_every_exported_name_of_synod_resolves():
    assert all(getattr(synod, name) is not None for name in synod.__all__)
    assert not hasattr(synod, "nothing")


@pytest.mark.heavy
def test_the_exit_status_decides_how_a_run_without_a_block_ends(laptop):
    programs = {
        "start()\ntry: sys.exit(3)\nfinally: pass": "FAILED",
        "start(); sys.exit(0)": "COMPLETE",
        "start()\nwith contextlib.suppress(SystemExit): (lambda: sys.exit(2))()": "COMPLETE",
        "start(); _thread.start_new_thread(leave, ())\nwhile not left or _thread._count() > left[0]: pass": "COMPLETE",
    }
    if sys.version_info >= (3, 12):
        programs |= {"sys.exit(start() or 3)": "FAILED", "start(); raise SystemExit('no data')": "FAILED"}
    prelude = """
import _thread, contextlib
left = []
def start():
    say(synod.start_run().id)
def leave():
    left.append(_thread._count() - 1)
    sys.exit(1)
"""
    for program, state in programs.items():
        run = int((training := laptop.start(prelude + program)).read_line())
        training.wait()
        assert laptop.md.get(run).state == state, program


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="sys.monitoring shows every status")
def test_an_exit_status_that_python_hides_cancels_the_run(laptop):
    prelude = "import logging\nlogging.basicConfig(stream=sys.stdout, format='%(message)s')\n"
    training = laptop.start(prelude + "sys.exit(say(synod.start_run().id) or 3)")
    run = int(training.read_line())
    assert f"run {run} ends as CANCELED" in training.read_line()
    training.wait()
    assert (laptop.md.get(run).state, "hides the exit status" in laptop.md.get(run).error) == ("CANCELED", True)
