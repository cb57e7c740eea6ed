"""One system under test: its directory, its servers and its client processes."""

from __future__ import annotations

import inspect
import json
import random
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, TypeAlias

from bench.micro.everyday.meter import Meter, Usage
from bench.micro.everyday.programs import commands
from bench.micro.everyday.report import SYNOD
from bench.micro.go import running_load
from bench.micro.harness import running_cluster
from bench.micro.micro_metadata.mlflow_server import mlflow_environment
from bench.targets.clusters import leader_first
from deploy.administration import admin
from replica.system.children import package_environment, python_command

Facts: TypeAlias = dict[str, Any]
"""Named values: a site's addresses, a task's ``name`` and ``size``, its inputs, and its expected result."""

Given: TypeAlias = Callable[["Site", int], Facts]

_USER_SETTINGS: Final = ("SYNOD_", "ETCDCTL_", "AWS_", "FSSPEC_", "XDG_")


class TaskFailed(Exception):
    """A client reported an error, or a result was wrong."""


class Site:
    """The servers and clients of ``system``, which end with ``stack``. ``mlflow`` is MLflow's interpreter."""

    def __init__(
        self, system: str, directory: Path, stack: ExitStack, *, seed: int, replicas: int, mlflow: str
    ) -> None:
        directory.mkdir()
        self.system, self.directory, self.stack, self.seed, self.mlflow = system, directory, stack, seed, mlflow
        self.facts: Facts = {"replicas": replicas}
        self.servers: list[int] = []
        self.own_replicas: dict[int, str] = {}
        """The client addresses of Synod's replicas, by process id."""
        self.client_usage: list[Usage] = []
        """That of each command and call."""
        self.environment = {
            name: value
            for name, value in mlflow_environment().items()
            if not (name.startswith(_USER_SETTINGS) or name.lower().endswith("_proxy"))
        }
        self.environment |= {"HOME": str(directory / "home"), "PYTHONPATH": package_environment()["PYTHONPATH"]}
        self._given: dict[tuple[Given, int], Facts] = {}
        self._clients: dict[str, tuple[Callable[[str], Any], int]] = {}

    def random(self, purpose: str) -> random.Random:
        """Return a generator that depends only on the seed and the purpose, and so is the same for every system."""
        return random.Random(f"{self.seed} {purpose}")

    def once(self, given: Given, size: int) -> Facts:
        """Store inputs unless they are stored, and return their facts together with the site's."""
        if (given, size) not in self._given:
            self._given[given, size] = given(self, size)
        return self.facts | {"size": size} | self._given[given, size]

    def start_cluster(self) -> None:
        """Start Synod's replicas or etcd's members, or adopt those that run in the directory ``cluster``."""
        if "endpoints" in self.facts:
            return
        # The task that runs a minute after the start would pay for checking all that the others have stored.
        integrity = {"scrub_every_s": 0, "compare_every_s": 0}
        own: dict[str, Any] = {"metrics": True, "node": {"etcd": {"enabled": True}, "integrity": integrity}}
        settings = own if self.system == SYNOD else {"system": "etcd"}
        running = running_cluster(self.directory / "cluster", replicas=self.facts["replicas"], **settings)
        cluster = self.stack.enter_context(running)
        self.servers += [each.process for each in cluster.layout.replicas]
        if self.system == SYNOD:
            self.own_replicas |= {each.process: each.client for each in cluster.layout.replicas}
        self.facts["endpoints"] = endpoints = leader_first(cluster)
        self.environment |= {"SYNOD_ENDPOINTS": endpoints, "ETCDCTL_ENDPOINTS": endpoints.partition(",")[0]}

    def take_snapshots(self) -> None:
        """Snapshot what Synod's replicas have applied. A snapshot that fell due later would merge its layers too."""
        for address in self.own_replicas.values():
            status = admin.status(address)
            if status.applied > status.snapshot_frontier:
                admin.take_snapshot(address)

    def run(self, program: str, *arguments: str) -> str:
        """Run a command in the site's directory, and return what it printed. Raises `TaskFailed`."""
        modules = {
            "synod": python_command("-m", "synod.cli", cwd=self.directory),
            "mlflow": [self.mlflow, "-P", "-m", "mlflow"],
        }
        command = [*modules.get(program, [program]), *arguments]
        (status, *usage), _ = self._call(commands.run, {"command": command, "environment": self.environment})
        self.client_usage.append(Usage(*usage))
        if status:
            errors = (self.directory / commands.ERRORS).read_text(errors="replace")
            raise TaskFailed(f"{program} exited with status {status}: {errors[-1000:].strip()}")
        return (self.directory / commands.OUTPUT).read_text()

    def call(self, function: Callable[..., Any], facts: Facts) -> Any:
        """Call a function of `programs` with the facts that its parameters name. Raises `TaskFailed`."""
        result, usage = self._call(function, {name: facts[name] for name in inspect.signature(function).parameters})
        self.client_usage.append(usage)
        return result

    def start_client(self, function: Callable[..., Any]) -> tuple[Callable[[str], Any], int]:
        """Return the connection to the process for a function's file, and its id, once its imports are done."""
        path = inspect.getfile(function)
        if path not in self._clients:
            is_mlflow = function.__module__.endswith("mlflow_client")
            python = [self.mlflow, "-P"] if is_mlflow else python_command(cwd=self.directory)
            command = [*python, str(Path(__file__).with_name("client.py")), path]
            log = self.stack.enter_context((self.directory / "clients.log").open("a"))
            send = self.stack.enter_context(running_load(command, cwd=self.directory, env=self.environment, stderr=log))
            self._clients[path] = send, send("null")
        return self._clients[path]

    def _call(self, function: Callable[..., Any], arguments: Facts) -> tuple[Any, Usage]:
        send, pid = self.start_client(function)
        send(json.dumps({"function": function.__name__, "arguments": arguments}))
        meter = Meter([pid])
        send("call")
        usage, outcome = meter.read(), send("outcome")
        if "error" in outcome:
            raise TaskFailed(outcome["error"][-1000:].strip())
        return outcome["result"], usage
