"""Logs and counts the protocol's notices of elections, and adds what only the host knows: its own stalls."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

from replica.consensus.notices import CampaignCause, ElectionEvent, ElectionNotice, StepDownCause

from .logs import Logger
from .metrics import NodeMetrics
from .rate_limit import RateLimitedLine
from .waits import Wait, WaitHistory, to_fields

STALL_WINDOW_TIMEOUTS: Final = 4
"""How far back, in shortest election timeouts, a stall can explain a lost leadership."""

_REPEATING: Final = (ElectionEvent.PRE_VOTE, ElectionEvent.PRE_VOTE_REFUSED, ElectionEvent.VOTE_REFUSED)
"""These recur for as long as a partition lasts, so their repetitions are rate-limited."""

_INVOLUNTARY: Final = (StepDownCause.QUORUM_LOST, StepDownCause.HIGHER_BALLOT)


class ElectionLog:
    """The elections of one replica."""

    def __init__(
        self,
        log: Logger,
        metrics: NodeMetrics,
        waits: WaitHistory,
        *,
        timeout_s: Callable[[], float],
        problem: Callable[[], str],
    ) -> None:
        """``timeout_s`` returns the shortest election timeout, and ``problem`` why the replica is out of service."""
        self._log = log
        self._metrics = metrics
        self._waits = waits
        self._timeout_s = timeout_s
        self._problem = problem
        self._repeating: dict[tuple[object, ...], RateLimitedLine] = {}
        self._protocol_reports = False

    def on_notice(self, notice: ElectionNotice) -> None:
        """Log a notice, and count it if the leader has changed."""
        self._protocol_reports = True
        fields = {"cause": str(notice.cause)} | {
            name: value if isinstance(value, int) else str(value) for name, value in notice.facts.items()
        }
        if notice.event in _REPEATING:
            key = notice.event, notice.cause, fields.get("candidate")
            self._repeating.setdefault(key, RateLimitedLine(self._log, str(notice.event))).offer(0.0, lambda: fields)
            return
        if notice.event is ElectionEvent.ELECTED:
            self._metrics.elections_won[str(notice.cause)] += 1
        elif notice.event is ElectionEvent.STEPPED_DOWN:
            if notice.cause in _INVOLUNTARY:
                fields |= self._explain_by_stall(notice.cause)
            if problem := self._problem():
                fields["problem"] = problem
            self._metrics.step_downs[str(fields["cause"])] += 1
        self._log.info(str(notice.event), **fields)

    def _explain_by_stall(self, symptom: str) -> dict[str, str | int]:
        """Return the cause and its evidence if this replica has just sent no heartbeat for an election timeout.

        A slow sync on the writer thread delays no heartbeat, so the disk counts only while the event loop was blocked.
        """
        timeout_s = self._timeout_s()
        began, ended = self._waits.longest(Wait.EVENT_LOOP, monotonic() - STALL_WINDOW_TIMEOUTS * timeout_s)
        if ended - began < timeout_s:
            return {}
        seconds = self._waits.split(began, ended)
        by_disk = seconds.get(Wait.DISK, 0.0) > (ended - began) / 2
        cause = StepDownCause.SLOW_DISK if by_disk else StepDownCause.PROCESS_STALLED
        return {"cause": str(cause), "symptom": str(symptom), **to_fields(seconds)}

    def on_leader(self, *, is_self: bool) -> None:
        """Record that a new leader is known. What happens from now on belongs to another election."""
        self.flush(force=True)
        self._repeating.clear()
        if is_self and not self._protocol_reports:
            self._metrics.elections_won[str(CampaignCause.UNKNOWN)] += 1

    def flush(self, *, force: bool = False) -> None:
        """Log what the rate limits have held back. Call this periodically."""
        for line in self._repeating.values():
            line.flush(force=force)
