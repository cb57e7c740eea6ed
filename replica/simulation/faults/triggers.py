"""Triggers: detects the moment in a protocol's work at which the next step of a move is injected.

Only crash points and the `Status` that every protocol reports are observed, so triggers work for any protocol.
"""

from __future__ import annotations

from collections.abc import Sequence

from replica.consensus.frontiers import reach
from replica.consensus.interface import Status
from replica.simulation.faults.scenarios import DECISION, ELECTION, NEW_BALLOT
from replica.simulation.server.host import Host


def status_of(host: Host) -> Status | None:
    """Return the status of the host's protocol, or None if it is not running."""
    process = host.process
    return None if process is None or process.driver is None else process.driver.status()


class Trigger:
    """One awaited event at any of ``hosts``, relative to their state when the trigger is created."""

    def __init__(self, event: str, hosts: Sequence[Host]) -> None:
        self._event = event
        self._before = {host.replica: status for host in hosts if (status := status_of(host))}
        self._decided = max((reach(status.decided) for status in self._before.values()), default=0)

    def fires(self, host: Host, point: str) -> bool:
        """Return True if the event has occurred at a host that is passing the crash point ``point``."""
        if self._event not in {NEW_BALLOT, ELECTION, DECISION}:
            return point == self._event
        if point != "before the sends" or (status := status_of(host)) is None:
            return False
        if self._event == DECISION:
            return reach(status.decided) > self._decided
        before = self._before.setdefault(host.replica, status)
        if self._event == NEW_BALLOT:
            return status.ballot != before.ballot
        return status.leader == host.replica and (status.leader, status.ballot) != (before.leader, before.ballot)
