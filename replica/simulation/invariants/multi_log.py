"""Invariant checker for protocols built from several MultiPaxos logs (Mencius, KPaxos, SDPaxos)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from replica.consensus.composition.merged_logs import LogMessage
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.consensus.logs.messages import LogMessage as WithinGroup
from replica.simulation.invariants.base import InvariantChecker, Ledger
from replica.simulation.invariants.coverage import recognize, share_coverage, tracked
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


def _create_log_checker(parent: InvariantChecker) -> MultiPaxosChecker:
    checker = MultiPaxosChecker()
    share_coverage(parent, checker)
    return checker


@tracked("kpaxos", "sdpaxos", "vpaxos")
class MultiLogChecker(InvariantChecker):
    """Applies a `MultiPaxosChecker` to each log."""

    checks = MultiPaxosChecker.checks

    def __init__(self) -> None:
        self._logs: defaultdict[int, MultiPaxosChecker] = defaultdict(lambda: _create_log_checker(self))

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        message = recognize(self, send.message)
        if isinstance(message, WithinGroup | LogMessage):
            self._logs[message.log].said(replica, message.message)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        self._logs[0].decided(position, commands, configuration, ledgers)

    def decided_in(
        self,
        name: str,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        self._logs[0].decided(position, commands, configuration, ledgers)
