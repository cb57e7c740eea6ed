"""Invariant checker for chain replication and CRAQ: durable decisions, and the master's MultiPaxos invariants."""

from __future__ import annotations

from collections.abc import Mapping

from replica.consensus.chain.messages import MasterMessage
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.simulation.invariants.base import InvariantChecker, Ledger
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


class ChainChecker(InvariantChecker):
    """Checks that decisions are durable on a majority, and checks the master as an instance of MultiPaxos."""

    checks = MultiPaxosChecker.checks
    tracked_checks = checks
    message_protocols = ("chain",)

    def __init__(self) -> None:
        self._master = MultiPaxosChecker()
        self._master.coverage = self.coverage

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        if isinstance(message := self.recognize(send.message), MasterMessage):
            self._master.said(replica, message.message)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        half = len(configuration.members) // 2
        self._require_durable(position, commands, configuration, ledgers, lambda holders: len(holders) > half)
