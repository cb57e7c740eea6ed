"""A short form of `make bench` in containers, from a copy of the checkout that only its owner can read."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from bench.results import read_results
from bench.runs.image import BENCH_IMAGE
from deploy.containers.image import IGNORED, SOURCES
from tests.support.containers import PROJECT, collect_wheels, engine, image_skip_reason

pytestmark = [pytest.mark.docker, pytest.mark.timeout(2400)]


def kernel_has_netem():
    """Ask tc itself, so that a fault in Synod's own probe cannot hide behind the relay."""
    container = ["docker", "run", "--rm", "--network=none", "--user=root", "--cap-add=NET_ADMIN", "--entrypoint=tc"]
    command = [*container, BENCH_IMAGE, "qdisc", "add", "dev", "lo", "root", "netem", "delay", "1ms"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0 or re.search("qdisc (kind is unknown|not found)|RTNETLINK.*No such file", done.stderr)
    return done.returncode == 0


def test_make_bench_builds_its_image_resumes_and_answers(tmp_path):
    if reason := image_skip_reason():
        pytest.skip(reason)
    for name in (*SOURCES, "Makefile", ".dockerignore"):
        if (PROJECT / name).is_dir():
            shutil.copytree(PROJECT / name, tmp_path / name, ignore=shutil.ignore_patterns(*IGNORED))
        else:
            shutil.copy(PROJECT / name, tmp_path)
    collect_wheels(tmp_path / "deploy/wheels")
    subprocess.run(["chmod", "-R", "o-rwx", tmp_path], check=True)

    def make_bench(options=""):
        command = ["make", "bench", f"VENV={sys.prefix}", f"--assume-old={sys.prefix}/.stamp-demo"]
        command.append(f"BENCH_ARGS=--protocol multipaxos,bodega --repetitions 1 {options}")
        environment = os.environ | {"PYTHONPATH": str(tmp_path)}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    stopped = make_bench("--for 1s")
    assert "Rerun the same command" in stopped.stdout, stopped.stdout + stopped.stderr
    assert not engine("run", "--rm", "--entrypoint=find", BENCH_IMAGE, "/opt/synod", "!", "-readable")
    done = make_bench()
    assert done.returncode == 0, done.stdout + done.stderr
    assert "building the image" not in done.stdout
    assert "Which is fastest for serving models?" in done.stdout
    [directory] = tmp_path.glob("results/*")
    runs = read_results(directory).runs
    assert [(run.deployment.driver, run.verdict.good) for run in runs] == [("docker", True)] * 6
    assert {run.network.shaper for run in runs} == {"netem" if kernel_has_netem() else "relay"}
    assert [(fault.address, fault.error) for run in runs for fault in run.faults] == [("silent", "")] * 2
    assert (directory / "report.html").is_file()
