"""What can be seen of protocols that are made of several logs: of each log, what of MultiPaxos."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from replica.consensus.composition.merged_logs import LogMessage
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.consensus.logs.messages import LogMessage as WithinGroup
from replica.simulation.invariants.base import InvariantChecker, Ledger
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


class MultiLogChecker(InvariantChecker):
    """One witness for each log."""

    checks = MultiPaxosChecker.checks

    def __init__(self) -> None:
        self._logs: defaultdict[int, MultiPaxosChecker] = defaultdict(MultiPaxosChecker)

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """See the base."""
        message = send.message
        if isinstance(message, WithinGroup | LogMessage):
            self._logs[message.log].observe(replica, message.message)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """See the base."""
        self._logs[0].decided(position, commands, configuration, ledgers)

    def decided_in(
        self,
        name: str,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """See the base."""
        self._logs[0].decided(position, commands, configuration, ledgers)
