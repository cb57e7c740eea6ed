"""etcd's health probes: ``/health``, ``/livez`` and ``/readyz``. They need no token, and reveal no keys."""

from __future__ import annotations

import asyncio
from typing import Final
from urllib.parse import parse_qs

from replica.client.errors import SynodError
from replica.gateways.store import Store
from replica.node.availability import Condition
from replica.node.telemetry.health_state import Check

from . import json as messages
from .alarms import Alarms
from .http_messages import JSON, TEXT

TIMEOUT_S: Final = 5.0
"""Timeout of a probe's linearizable read."""

CHECKS: Final = {
    "/livez": ("serializable_read",),
    "/readyz": ("data_corruption", "serializable_read", "linearizable_read"),
}
"""The checks of each probe. ``/readyz/NAME`` runs a single check."""


class Probes:
    """The probes of one replica."""

    def __init__(self, store: Store, alarms: Alarms) -> None:
        self._store = store
        self._alarms = alarms

    def serves(self, target: str) -> bool:
        """Return True if a path, with or without a query, names a probe."""
        path = target.partition("?")[0]
        return path == "/health" or bool(_checks_at(path))

    async def run(self, target: str) -> tuple[int, bytes, str]:
        """Run a probe. Returns the HTTP status, the body and its content type."""
        path, _, query_text = target.partition("?")
        query = parse_qs(query_text, keep_blank_values=True)
        excluded = query.get("exclude", [])
        if path == "/health":
            reason = await self._health(excluded, serializable=query.get("serializable") == ["true"])
            body = messages.dump({"health": "false" if reason else "true", "reason": reason})
            return 503 if reason else 200, body, JSON
        problems = {name: await self._check(name, path) for name in _checks_at(path) if name not in excluded}
        report = "".join(f"[-]{name} failed: {why}\n" if why else f"[+]{name} ok\n" for name, why in problems.items())
        if any(problems.values()):
            return 503, f"{report}\n".encode(), TEXT
        return 200, f"{report if 'verbose' in query else ''}ok\n".encode(), TEXT

    async def _health(self, excluded_alarms: list[str], *, serializable: bool) -> str:
        """Return etcd's reason why the replica is unhealthy, or "" if it is healthy."""
        engine = self._store.engine
        if Condition.DAMAGED in engine.availability and "CORRUPT" not in excluded_alarms:
            return "ALARM CORRUPT"
        if "NOSPACE" not in excluded_alarms and not self._local_read() and self._alarms.raised():
            return "ALARM NOSPACE"
        if not serializable and Condition.ISOLATED in engine.availability and not self._local_fault():
            return "RAFT NO LEADER"
        problem = self._local_read() if serializable else await self._linearizable_read()
        return problem and f"RANGE ERROR:{problem}"

    async def _check(self, name: str, path: str) -> str:
        """Return why a check fails, or "" if it passes."""
        engine = self._store.engine
        if name == "data_corruption":
            return "alarm activated: CORRUPT" if Condition.DAMAGED in engine.availability else ""
        if name == "linearizable_read":
            return await self._linearizable_read()
        if path.startswith("/livez"):
            # A supervisor restarts what is not live. That does not help a replica that is joining, drained or paused.
            return "the replica has failed" if engine.failed.done() else ""
        return self._local_read()

    def _local_read(self) -> str:
        try:
            self._store.check()
        except SynodError as error:
            return error.reason
        return self._store.engine.availability.reason  # a drained replica serves, but load balancers must avoid it

    def _local_fault(self) -> str:
        """Return the blocking health problems, except for a missing leader: as in etcd, a probe waits for one."""
        return self._store.engine.health.why_not_ready(ignoring=[Check.SERVING])

    async def _linearizable_read(self) -> str:
        isolated = self._store.engine.availability.message(Condition.ISOLATED)
        if problem := self._local_read() or self._local_fault() or isolated:
            return problem
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._store.read_barrier()
        except SynodError as error:
            return error.reason
        except TimeoutError:
            return f"no response from a leader within {TIMEOUT_S:g} s"
        return ""


def _checks_at(path: str) -> tuple[str, ...]:
    probe, _, name = path.rpartition("/")
    return (name,) if name in CHECKS.get(probe, ()) else CHECKS.get(path, ())
