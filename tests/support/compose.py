"""Compose projects on free ports, each with an image tag of its own."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
import time

import pytest

from deploy.containers.image import EXTRAS, SOURCES
from deploy.drivers.base import free_ports
from tests.support.containers import PROJECT, collect_wheels, engine, image_skip_reason

TIMEOUT_S = 300.0


def copy_checkout(root, extras=EXTRAS):
    """Copy the sources to ``root`` with wheels, so that a build needs no package index; or skip the test."""
    if reason := image_skip_reason():
        pytest.skip(reason)
    for name in (*SOURCES, ".dockerignore"):
        (shutil.copytree if (PROJECT / name).is_dir() else shutil.copy)(PROJECT / name, root / name)
    collect_wheels(root / "deploy" / "wheels", extras)
    return root


def compose_program(major):
    """Return the command of Compose 1 or of a later one, or skip the test."""
    standalone = [[found] for each in os.get_exec_path() if (found := shutil.which("docker-compose", path=each))]
    for program in (["docker", "compose"], *standalone):
        said = subprocess.run([*program, "version", "--short"], capture_output=True, text=True, check=False)
        if not said.returncode and said.stdout.startswith("1.") == (major == 1):
            return program
    pytest.skip(f"Compose {major} is not installed")


class Project:
    """A Compose project on free ports, with an image tag of its own."""

    def __init__(self, program, checkout, *files):
        *replicas, console = free_ports(4)
        self.name = f"synod-test-{console}"
        self.endpoints = [f"127.0.0.1:{port}" for port in replicas]
        self.url = f"http://127.0.0.1:{console}"
        self._command = [*program, "-p", self.name, *(f"--file={name}" for name in files)]
        self.directory = checkout / "deploy"
        self._environment = {**os.environ, "SYNOD_IMAGE": self.name, "CONSOLE_PORT": str(console)}
        self._environment |= {f"REPLICA_{number}_PORT": str(port) for number, port in enumerate(replicas, 1)}
        self._environment["COMPOSE_HTTP_TIMEOUT"] = str(int(TIMEOUT_S))

    def __call__(self, *arguments):
        done = subprocess.run(
            [*self._command, *arguments], cwd=self.directory, env=self._environment, text=True, check=False,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout[-3000:]
        return done.stdout

    def script(self, text):
        command = ["sh", "-ec", text.replace("docker compose", shlex.join(self._command))]
        subprocess.run(command, cwd=self.directory, env=self._environment, stdin=subprocess.DEVNULL, check=True)

    def wait_healthy(self, *services):
        containers = self("ps", "-q", *services).split()
        deadline = time.monotonic() + TIMEOUT_S
        while set(engine("inspect", "--format", "{{.State.Health.Status}}", *containers).split()) != {"healthy"}:
            assert time.monotonic() < deadline, self("logs", "--tail", "20")
            time.sleep(1.0)

    def etcdctl(self, *arguments):
        command = ["etcdctl", f"--endpoints={','.join(self.endpoints)}", "--command-timeout=60s", "--dial-timeout=60s"]
        return subprocess.run([*command, *arguments], capture_output=True, text=True, check=True).stdout.split()


@contextlib.contextmanager
def removing(made):
    try:
        yield made
    finally:
        made("--profile", "backup", "down", "--volumes")
        subprocess.run(["docker", "image", "rm", "--no-prune", made.name], capture_output=True, check=False)
    assert engine("ps", "--all", "--quiet", "--filter", f"name={made.name}") == ""
