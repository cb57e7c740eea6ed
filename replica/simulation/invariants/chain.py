"""Invariant checker for chain replication and CRAQ: durable decisions, and the master's MultiPaxos invariants."""

from __future__ import annotations

from collections.abc import Mapping

from replica.consensus.chain.messages import MasterMessage
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.simulation.invariants.base import InvariantChecker, Ledger, check_durable
from replica.simulation.invariants.coverage import recognize, share_coverage, tracked
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


@tracked("chain")
class ChainChecker(InvariantChecker):
    """Checks that decisions are durable on a majority, and checks the master as an instance of MultiPaxos."""

    checks = MultiPaxosChecker.checks

    def __init__(self) -> None:
        self._master = MultiPaxosChecker()
        share_coverage(self, self._master)

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        if isinstance(message := recognize(self, send.message), MasterMessage):
            self._master.said(replica, message.message)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        check_durable(self, position, commands, configuration, ledgers)
