"""Stands in for `docker compose` where Docker is missing: the replicas of deploy/compose.yaml run as processes.

Each has the command and the variables of its service, with free ports and a directory in place of its container's.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

import yaml

from deploy.administration.members import Members
from tests.support.containers import PROJECT
from tests.support.nodes import free_addresses
from tests.support.reader import BUSY_MACHINE_OPTIONS, TIMEOUT_S, Reader

REPLICAS = ("replica-1", "replica-2", "replica-3")
FLAGS = {"-d", "-T", "--rm", "--no-deps", "--stop", "--force"}
"""The flags of Compose that make no difference to a process."""


class ComposeProcesses:
    """The program ``docker`` of a `Reader`. It prints only what `synod` prints, and none of Compose's progress."""

    def __init__(self, reader: Reader, directory: Path) -> None:
        self._reader, self._directory = reader, directory
        text = re.sub(r"\$\{\w+:-(.*?)\}", r"\1", (PROJECT / "deploy/compose.yaml").read_text())
        self._services = yaml.safe_load(text)["services"]
        names = [f"{service}:{port}" for service in REPLICAS for port in (7001, 7002, 7101, 7201)] + ["console:8400"]
        self._addresses = dict(zip(names, free_addresses(len(names)), strict=True))
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        reader.names |= self._addresses
        reader.programs |= {"docker": self._docker, "cd": lambda _arguments: ""}

    def volume(self, service: str) -> str:
        return str(self._directory / service)

    def start_console(self) -> str:
        """Start the console at its published address, and return its URL."""
        address = self._addresses["console:8400"]
        command = [sys.executable, "-m", "synod.cli", "console", "--port", address.partition(":")[2]]
        variables = os.environ | self._variables("console")
        process = self._processes["console"] = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE)
        with process.stdout:
            assert b"The console is at" in process.stdout.readline()
        return f"http://{address}"

    def published(self, service: str) -> str:
        return self._addresses[f"{service}:7002"]

    def close(self) -> None:
        self._kill(*self._processes)

    def _docker(self, arguments: list[str]) -> str:
        match [word for word in arguments if word not in FLAGS]:
            case ["compose", "up", "--wait"]:
                self._start(*(service for service in REPLICAS if service not in self._processes))
                for address in (self._addresses[f"{service}:7001"] for service in REPLICAS):
                    Members([address]).wait_ready(address, TIMEOUT_S)
            case ["compose", "up", service]:
                self._start(service)
            case ["compose", "kill" | "rm", service]:
                self._kill(service)
            case ["compose", "down"]:
                self.close()
            case ["compose", "run", "--entrypoint", "rm", service, "-rf", path]:
                assert path == self._variables(service)["SYNOD_DATA"]
                shutil.rmtree(path)
            case ["compose", "exec", service, "synod", *words] | ["compose", "run", service, *words]:
                with mock.patch.dict(os.environ, self._variables(service)):
                    return self._reader.synod(words)
            case _:
                raise AssertionError(f"no stand-in for docker {arguments}")
        return ""

    def _start(self, *services: str) -> None:
        for service in services:
            command = [sys.executable, "-m", "synod.cli", *self._services[service]["command"]]
            variables = os.environ | self._variables(service)
            self._processes[service] = subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL)

    def _kill(self, *services: str) -> None:
        for process in map(self._processes.pop, services):
            process.kill()
            process.wait()

    def _variables(self, service: str) -> dict[str, str]:
        published = {f"127.0.0.1:{7000 + number}": f"replica-{number}:7002" for number in (1, 2, 3)}
        published["127.0.0.1:8400"] = "console:8400"

        def own_address(address: re.Match[str]) -> str:
            return self._addresses[published.get(address[0], address[0].replace("0.0.0.0", service))]

        variables = {
            name: re.sub(r"[\w.-]+:\d{4}", own_address, value)
            .replace("/data", self.volume(service))
            .replace("/artifacts", self.volume("artifacts"))
            .replace("/markers", self.volume("markers"))
            for name, value in self._services[service]["environment"].items()
        }
        return variables | {"SYNOD_PROTOCOL_OPTIONS": ",".join(BUSY_MACHINE_OPTIONS)}
