"""Opens client streams for a connection: picks the endpoint, applies backoff and records failures."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Sequence

from replica.client.errors import NotCommitted, WrongCluster
from replica.client.transport.discovery import ClusterView, Discovery, MismatchTracker
from replica.client.transport.interface import ClientStream, Port, prefers_first
from replica.client.transport.reconnect import Reconnect, reconnect_after
from replica.wire.typed import Hello

logger = logging.getLogger("replica.client")


class Connector:
    """Endpoint selection for one connection. Without ``follow_leader``, the seeds are tried in random order."""

    def __init__(self, port: Port, view: ClusterView, *, timeout_s: float, follow_leader: bool) -> None:
        self._follow_leader = follow_leader
        self._port = port
        self._view = view
        self._unreached: set[str] = set()
        """The endpoints at which the last connection failed or stayed silent."""
        self._timeout_s = timeout_s
        endpoints, randomness = list(port.endpoints), random.Random()
        if not (follow_leader or prefers_first(port)):
            randomness.shuffle(endpoints)
        self.discovery = Discovery(endpoints, randomness, view)
        self.mismatches = MismatchTracker()
        self.seeks_nearer = False
        """The next endpoint was chosen for being near."""

    async def next_endpoint(self) -> str:
        """Return the endpoint to try, after the backoff delay."""
        self.discovery.update_seeds(self._port.endpoints)
        endpoint, delay = self.discovery.next()
        if delay:
            await asyncio.sleep(delay)
        return endpoint

    async def open(self, endpoint: str, hello: Hello) -> ClientStream | Reconnect:
        """Return a new stream, or the reason why none could be opened."""
        hello.disks.update(self._view.disks)
        hello.unreachable = self.discovery.unreachable
        try:
            async with asyncio.timeout(self._timeout_s):
                return await self._port.attach(endpoint, hello)
        except TimeoutError:
            return Reconnect(f"no connection within {self._timeout_s:g} s", silent=True)
        except Exception as error:  # noqa: BLE001 - ports are plug-ins; operations are retried or time out with this reason
            return reconnect_after(error)

    def disconnected(self, endpoint: str, reconnect: Reconnect) -> NotCommitted | None:
        """Record why a stream ended or did not open. Return an error for all operations if retrying is pointless."""
        reason = reconnect.describe(endpoint)
        self.seeks_nearer = reconnect.nearer
        if reconnect.stay:
            self.discovery.stay()
        elif reconnect.nearer:
            self.discovery.visit(reconnect.hint)
        elif reconnect.superseded:
            self.discovery.failed(endpoint, reason)
            self.discovery.visit(reconnect.hint)
        else:
            self.discovery.failed(endpoint, reason)
            self.discovery.hint(reconnect.hint)
            if self._follow_leader and (reconnect.silent or reconnect.broken):
                self.discovery.not_reached(silent=reconnect.silent)
        logger.debug("disconnected from %s", reason)
        if reconnect.silent or reconnect.broken:
            self._unreached.add(endpoint)
        else:
            self._unreached.discard(endpoint)
        self.mismatches.disconnected(endpoint, failed=endpoint in self._unreached)
        if reconnect.mismatch is None:
            return None
        self.mismatches.add(endpoint, reconnect.mismatch, reconnect.reason)
        error = self.mismatches.fatal_error(self._candidates())
        if reconnect.mismatch is WrongCluster:
            self._view.foreign.add(endpoint)
            self._view.is_replaced = isinstance(error, WrongCluster)
        return error

    def _candidates(self) -> Sequence[str]:
        """Return the endpoints that could serve the client: not advertised addresses that have only ever failed."""
        if self._view.direct:
            return self.discovery.known
        useless = self._unreached.intersection(self._view.endpoints)
        return [each for each in self.discovery.known if each not in useless]
