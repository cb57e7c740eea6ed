"""Runs deterministic tasks on the workers of a Dask cluster, with the results that this machine would get.

Each task runs in a new Python process on its worker. A long-lived worker therefore never runs a protocol that it
imported before the last edit, and its threads use a core each. The process first compares its code with the client's,
by checksums, because a version number does not tell two commits apart.
"""

from __future__ import annotations

import hashlib
import json
import os
import pickle
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib import import_module
from importlib.metadata import entry_points
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from replica import __version__
from replica.extras import extra
from replica.plugin_files import neighbours_of, python_files
from replica.plugins import PROTOCOL_GROUP

T = TypeVar("T")
R = TypeVar("R")

CONNECT_TIMEOUT_S: Final = 10.0

WORKER_TIMEOUT_S: Final = 60.0
"""How long the cluster may be without a worker, as while it scales up."""

POLL_S: Final = 1.0

TASKS_PER_THREAD: Final = 4
"""Tasks that are submitted ahead of the result that is due next."""


class DaskError(Exception):
    """The Dask cluster is unreachable or unsuitable, or a task failed on it."""


class DaskPool:
    """A connection to a Dask scheduler. As a context manager it connects and checks the workers. Raises `DaskError`.

    Args:
        address: The scheduler's address, such as ``tcp://host:8786``.
        packages: The packages of Synod whose code must be the same on the workers.
        plug_ins: Names or ``path.py:ATTRIBUTE`` references of the protocols and checkers that the tasks load.
    """

    def __init__(
        self, address: str, *, packages: Sequence[str] = ("synod", "replica"), plug_ins: Sequence[str] = ()
    ) -> None:
        self._address = address
        self._expected = {"packages": packages, "plug_ins": plug_ins, "code": _describe_code(packages, plug_ins)}
        self._client: Any = None
        self._cancelled = False
        self.threads = 0
        """The workers' threads when the pool was opened."""

    def __enter__(self) -> Self:
        with extra("dask"):
            connect: Any = import_module("distributed").Client  # which is only partly annotated
        try:
            self._client = connect(self._address, timeout=CONNECT_TIMEOUT_S, set_as_default=False)
        except (OSError, ValueError, TypeError) as error:
            raise DaskError(f"no Dask scheduler answers at {self._address!r}; nothing was run ({error})") from None
        try:
            workers = self._await_workers()
            self.threads = sum(workers.values())
            for check in [self._submit(str, "", workers=[each], allow_other_workers=True) for each in workers]:
                self._result(check)
        except BaseException:
            self._client.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._client.close()  # the scheduler then drops the tasks that have not started

    def map(self, function: Callable[[T], R], tasks: Iterable[T]) -> Iterator[R]:
        """Yield ``function(task)`` for each task, in order. Both must be picklable."""
        submitted = (self._submit(function, task) for task in tasks)
        pending = deque(islice(submitted, TASKS_PER_THREAD * self.threads))
        while pending:
            result: R = self._result(pending.popleft())
            pending.extend(islice(submitted, 1))
            yield result

    def cancel(self) -> None:
        """Make a `map` that is waiting on another thread raise `DaskError`."""
        self._cancelled = True

    def _submit(self, function: Callable[[T], R], task: T, **placement: Any) -> Any:
        def launch(request: bytes) -> tuple[str, int, bytes, bytes]:
            # Nested, so that it is pickled by value, and can report on a worker that lacks Synod.
            import subprocess
            import sys

            from distributed import get_worker

            command = [sys.executable, "-P", "-c", "import replica.system.dask_pool as pool; pool.serve_task()"]
            done = subprocess.run(command, input=request, capture_output=True, check=False)
            return get_worker().address, done.returncode, done.stdout, done.stderr[-4096:]

        request = json.dumps(self._expected).encode() + b"\n" + pickle.dumps((function, task))
        return self._client.submit(launch, request, pure=False, **placement)

    def _wait(self, future: Any) -> Any:
        while True:
            if self._cancelled:
                raise DaskError("cancelled")
            try:
                return future.result(timeout=POLL_S)
            except TimeoutError:
                self._await_workers()
            except Exception as error:  # noqa: BLE001 - Dask has no base class for lost workers and schedulers
                raise DaskError(f"the Dask cluster at {self._address} lost a task: {error!r}") from None

    def _result(self, future: Any) -> Any:
        worker, status, output, errors = self._wait(future)
        if not status:
            return pickle.loads(output)  # noqa: S301 - Dask itself unpickles what its workers send
        reason = (errors.decode(errors="replace").strip().splitlines() or [f"exit status {status}"])[-1]
        if "No module named 'replica" in reason:
            reason = f"it has no Synod, or an earlier release: install Synod {__version__} there"
        raise DaskError(f"the Dask worker {worker} cannot do the work: {reason}")

    def _await_workers(self) -> dict[str, int]:
        """Return the threads of each worker, once there is one."""
        deadline = time.monotonic() + WORKER_TIMEOUT_S
        while True:
            try:
                workers: dict[str, int] = self._client.nthreads()
            except Exception as error:  # noqa: BLE001 - as above
                raise DaskError(f"the Dask scheduler at {self._address} no longer answers: {error}") from None
            if workers or self._cancelled:
                return workers
            if time.monotonic() > deadline:
                raise DaskError(
                    f"the Dask scheduler has had no worker for {WORKER_TIMEOUT_S:g} s: start one with "
                    f"`dask worker {self._address}`"
                )
            time.sleep(POLL_S)


def _describe_code(packages: Sequence[str], plug_ins: Sequence[str]) -> dict[str, str]:
    """Return the version or checksum of everything that determines a task's result; "" for what is missing."""
    code = {
        "Python": "{}.{}".format(*sys.version_info),
        "Synod": f"{__version__} (code {_checksum([_package_path(name) for name in packages])})",
    }
    for name in plug_ins:
        file = Path(name.rpartition(":")[0])
        if file.suffix == ".py":
            own = file.parent if file.name == "__init__.py" else file
            code[name] = _checksum([own, *neighbours_of(file)]) if file.is_file() else ""
        else:
            providers = {each.module.partition(".")[0] for each in entry_points(group=PROTOCOL_GROUP, name=name)}
            modules = sorted(providers.difference(packages))  # Synod's own checksum covers the built-in protocols
            code[name] = _checksum([_package_path(module) for module in modules]) if modules else ""
    return code


def _package_path(name: str) -> Path:
    spec = find_spec(name)
    if spec is None:
        raise ModuleNotFoundError(f"No module named {name!r}", name=name)
    return Path(next(iter(spec.submodule_search_locations or [spec.origin or ""])))


def _checksum(paths: Sequence[Path]) -> str:
    digest = hashlib.blake2b(digest_size=5)
    for path in paths:
        for file in python_files(path):
            digest.update(file.read_bytes())
    return digest.hexdigest()


def serve_task() -> None:
    """Run the task on standard input and write its result to standard output. This is the process on a worker."""
    expected = json.loads(sys.stdin.buffer.readline())
    found = _describe_code(expected["packages"], expected["plug_ins"])
    for name, wanted in expected["code"].items():
        if wanted and not found.get(name):
            sys.exit(f"it lacks {name} (in {Path.cwd()}): install it there, or give a path that the workers have too")
        if found.get(name, "") != wanted:
            sys.exit(f"it has {name} {found[name]}, and this machine {wanted}: results would differ, so update it")
    with os.fdopen(os.dup(1), "wb") as output:
        os.dup2(2, 1)  # a plug-in may print
        function, task = pickle.load(sys.stdin.buffer)  # noqa: S301 - and they execute what its clients send
        pickle.dump(function(task), output)
