"""A region's console: its process, and an HTTP connection to it.

``python -m bench.load.metadata.console URL PREFIX ARTIFACTS TIMEOUT`` serves as `synod console` does, and prints its
address. It answers each input line with its CPU time, and exits when the input closes, so it never outlives its parent.
"""

from __future__ import annotations

import http.client
import os
import subprocess
import sys
import threading
import time
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import msgspec

from bench.load.metadata.catalog import Site
from replica.system.children import python_command

IDLE_S_MAX: Final = 3.0
"""An idle connection is reopened after this long, since the server closes it after five seconds."""


class ConsoleError(Exception):
    """The console has exited, or replied with an error."""


class ResourceMissing(ConsoleError):
    """The console replied that an object does not exist."""


class ConsoleProcess:
    """A console on a free loopback port."""

    def __init__(self, site: Site) -> None:
        arguments = (site.url, site.prefix, str(site.directory / "artifacts"), str(site.timeout_s))
        self._log = site.directory / "console.log"
        with self._log.open("wb") as log:
            pipe = subprocess.PIPE
            command = python_command("-m", __name__, *arguments)
            self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, bufsize=0)

    def wait_for_port(self) -> int:
        """Wait until the console listens. Raises `ConsoleError`."""
        return urlsplit(self._read_line()).port or 0

    def cpu_s(self) -> float:
        """Return the console's CPU time so far. Raises `ConsoleError`."""
        assert self._process.stdin is not None
        if self._process.poll() is None:
            self._process.stdin.write(b"\n")
        return float(self._read_line())

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()

    def _read_line(self) -> str:
        assert self._process.stdout is not None
        line: bytes = self._process.stdout.readline()
        if not line:
            output = self._log.read_text(encoding="utf-8", errors="replace").strip().splitlines()
            raise ConsoleError(f"the console exited: {output[-1] if output else 'no output'}")
        return line.decode().strip()


class ConsoleConnection:
    """One user's keep-alive connection. A request is never retried, so each write is sent once."""

    def __init__(self, site: Site) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", site.console_port, timeout=site.timeout_s)
        self._used = time.monotonic()

    def get(self, route: str, **query: object) -> Any:
        """Call a GET route of MLflow's API."""
        return msgspec.json.decode(self.request(f"/api/2.0/mlflow/{route}?{urlencode(query)}"))

    def post(self, route: str, **fields: object) -> Any:
        """Call a POST route of MLflow's API."""
        return msgspec.json.decode(self.request(f"/api/2.0/mlflow/{route}", msgspec.json.encode(fields)))

    def request(self, path: str, body: bytes | None = None) -> bytes:
        """Return the body of a successful response. Raises `ConsoleError` or `OSError`."""
        if time.monotonic() - self._used > IDLE_S_MAX:
            self.close()
        try:
            self._connection.request("POST" if body else "GET", path, body, {"Content-Type": "application/json"})
            response = self._connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException):
            self.close()
            raise
        self._used = time.monotonic()
        if response.status != http.client.OK:
            kind = ResourceMissing if response.status == http.client.NOT_FOUND else ConsoleError
            raise kind(f"{path}: status {response.status}: {content[:200].decode(errors='replace')}")
        return content

    def close(self) -> None:
        self._connection.close()


def _reply(value: object) -> None:
    sys.stdout.write(f"{value}\n")
    sys.stdout.flush()


def _answer_parent() -> None:
    while os.read(sys.stdin.fileno(), 1):
        _reply(time.process_time())
    os._exit(0)


def main() -> None:
    from synod.console import Settings  # needs the extra `console`
    from synod.console.server import serve

    url, prefix, artifacts, timeout_s = sys.argv[1:]
    threading.Thread(target=_answer_parent, daemon=True).start()
    serve(Settings(endpoints=url, prefix=prefix, port=0, artifacts=artifacts, timeout_s=float(timeout_s)), ready=_reply)


if __name__ == "__main__":
    main()
