"""Whether the console can serve: the answer of ``/ready``.

The console has no credential of its own, so it calls the replicas' health service, which needs none. A replica does
not count if it refuses the console's connections as those of another cluster, as after ``synod recover``.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from replica.client.errors import SynodError
from replica.client.port import scheme_of
from replica.client.store import unusable_endpoints
from replica.client.transport.grpc import GrpcPort
from replica.client.transport.interface import PortOptions
from synod.console.artifacts.root import ArtifactRoot
from synod.console.settings import Settings
from synod.console.stores.callers import CallerPool

CHECK_TIMEOUT_S: Final = 2.0

OTHER_CLUSTER: Final = (
    "only replicas of another cluster are serving: restart the console with the new members' addresses"
)

_LOG: Final = logging.getLogger(__name__)


class Readiness:
    """The checks of one console. Concurrent probes share one run of each."""

    def __init__(self, settings: Settings, root: ArtifactRoot, callers: CallerPool) -> None:
        self.draining = False
        self.passing = {"store": False, "artifacts": False}
        """The last result of each check."""
        self._settings = settings
        self._root = root
        self._callers = callers
        self._port: GrpcPort | None = None
        self._has_reached_root = False
        self._problems: dict[str, str] = {}
        self._running: dict[str, asyncio.Task[str]] = {}

    @property
    def problem(self) -> str:
        """Why the console is not ready, as of the last `check`; empty if it is. It names no address or path."""
        if self.draining:
            return "the console is stopping"
        if not self.passing["store"]:
            return OTHER_CLUSTER if self._problems.get("store") == OTHER_CLUSTER else "no replica is serving"
        # A wrong root stops a rollout. A later outage hits all consoles alike, and runs can still be logged.
        return "" if self._has_reached_root else "the artifact root is unreachable"

    async def check(self) -> None:
        """Run the checks, and log what has changed."""
        await asyncio.gather(self._run("store"), self._run("artifacts"))

    async def close(self) -> None:
        """Cancel the checks in progress."""
        for task in self._running.values():
            task.cancel()
        await asyncio.gather(*self._running.values(), return_exceptions=True)

    async def _run(self, name: str) -> None:
        if name not in self._running or self._running[name].done():
            self._running[name] = asyncio.create_task(self._check_store() if name == "store" else self._check_root())
        done, _ = await asyncio.wait([self._running[name]], timeout=CHECK_TIMEOUT_S)
        problem = done.pop().result() if done else f"no response within {CHECK_TIMEOUT_S:g} s"
        self.passing[name] = not problem
        if problem != self._problems.get(name, ""):
            self._problems[name] = problem
            _LOG.warning("the check %r %s", name, f"fails: {problem}" if problem else "passes again")

    async def _check_store(self) -> str:
        settings = self._settings
        try:
            if scheme_of(settings.endpoints) not in {"", "synod"}:  # an embedded or local store
                await self._callers.anonymous.metadata.store.auth.whoami()
                return ""
            port = self._port = self._port or GrpcPort(
                settings.endpoints,
                PortOptions(
                    tls_authority=settings.tls_authority,
                    tls_certificate=settings.tls_certificate,
                    tls_key=settings.tls_key,
                ),
            )
            unusable = {each for caller in self._callers for each in unusable_endpoints(caller.metadata.store)}
            checks = [
                asyncio.create_task(_check_replica(port, each, usable=each not in unusable)) for each in port.endpoints
            ]
        except SynodError as error:
            return error.reason
        try:
            for check in asyncio.as_completed(checks):
                if not await check:
                    return ""
            problems = [check.result() for check in checks]
            return OTHER_CLUSTER if OTHER_CLUSTER in problems else "; ".join(problems)
        finally:
            for task in checks:
                task.cancel()
            await asyncio.gather(*checks, return_exceptions=True)

    async def _check_root(self) -> str:
        try:
            await asyncio.to_thread(self._root.check)
        except Exception as error:  # noqa: BLE001 - a driver may raise anything, as for missing credentials
            return str(error) or type(error).__name__
        self._has_reached_root = True
        return ""


async def _check_replica(port: GrpcPort, endpoint: str, *, usable: bool) -> str:
    return await port.check_health(endpoint, CHECK_TIMEOUT_S * 0.9) or ("" if usable else OTHER_CLUSTER)


async def probe(request: Request) -> Response:
    """Answer 200 if the console can serve, and else 503 with the reason."""
    readiness: Readiness = request.app.state.readiness
    if not readiness.draining:
        await readiness.check()
    return PlainTextResponse(readiness.problem or "OK", status_code=503 if readiness.problem else 200)
