"""Builds Go programs against the libraries of Debian's packages, and drives load programs by lines of text."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

GO_PATH: Final = Path("/usr/share/gocode")

NO_ETCD_CLIENT: Final = "etcd's Go client is missing: on Debian 12, apt-get install golang-go golang-etcd-server-dev"


def has_etcd_client() -> bool:
    """Return True if `build` can compile a program that imports etcd's client."""
    return shutil.which("go") is not None and (GO_PATH / "src/go.etcd.io/etcd/clientv3").exists()


def build(source: Path, program: Path) -> Path:
    """Compile one file into ``program``, and return that path."""
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": str(GO_PATH)}
    subprocess.run(["go", "build", "-o", program, source], env=environment, check=True)
    return program


@contextmanager
def running_load(command: Sequence[str | Path], **options: Any) -> Iterator[Callable[[str], Any]]:
    """Run a program that answers each line with a line of JSON. Yield a function that sends one and awaits that.

    ``options`` are those of `subprocess.Popen`.
    """
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options) as process:

        def request(line: str) -> Any:
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(line + "\n")
            process.stdin.flush()
            if not (answer := process.stdout.readline()):
                raise ChildProcessError(f"the load program exited with status {process.wait()} during {line!r}")
            return json.loads(answer)

        try:
            yield request
        finally:
            process.kill()
