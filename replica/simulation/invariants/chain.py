"""What can be seen of chain replication and CRAQ: what is decided lies on the disks of a majority."""

from __future__ import annotations

from collections.abc import Mapping

from replica.consensus.chain.messages import MasterMessage
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.simulation.invariants.base import InvariantChecker, Ledger, require_durable
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


class ChainChecker(InvariantChecker):
    """Watches the disks, and the master as the MultiPaxos that it is."""

    checks = MultiPaxosChecker.checks

    def __init__(self) -> None:
        self._master = MultiPaxosChecker()

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """See the base."""
        if isinstance(send.message, MasterMessage):
            self._master.observe(replica, send.message.message)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """See the base."""
        most = len(configuration.members) // 2
        require_durable(position, commands, configuration, ledgers, lambda holders: len(holders) > most)
