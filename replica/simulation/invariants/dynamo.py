"""Invariant checker for Dynamo: unique timestamps, and durability of acknowledged writes."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from replica.consensus.abd.messages import Stamp, Store
from replica.consensus.dynamo import PROTOCOL
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.kv.batches import unpack
from replica.kv.operations import Put
from replica.simulation.invariants.abd import AbdChecker
from replica.simulation.invariants.base import Ledger, known_options
from replica.simulation.invariants.coverage import coverage_of, mark_checked, recognize, tracked
from replica.simulation.violation import Violation


@tracked("dynamo")
class DynamoChecker(AbdChecker):
    """Checks ABD's timestamp rule, and that an acknowledged write is durable on the replica that answered."""

    checks = (*AbdChecker.checks, "acknowledged implies durable")

    def __init__(self) -> None:
        super().__init__()
        self._stored: dict[bytes, dict[bytes, Stamp]] = {}
        """By key, the records that were sent to peers, with their timestamps."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        super().sent(replica, send, epoch)
        self._note(send)

    def unheard(self, replica: ReplicaId, send: Send) -> None:
        """Track the timestamps anyway: the replica may still answer clients, and they show which write won."""
        self._note(send)

    def _note(self, send: Send) -> None:
        if isinstance(message := recognize(self, send.message), Store):
            for kept in message.kept:
                self._stored.setdefault(kept.key, {})[kept.record] = kept.stamp

    def answered(
        self,
        replica: ReplicaId,
        command: Command,
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        if not coverage_of(self).knows_quorums:
            return
        if coverage_of(self).unrecognized:
            return  # without all the timestamps, a superseded write would look like a lost one
        last = unpack(command.payload).operations[-1]
        if not isinstance(last, Put) or not known_options(PROTOCOL, configuration).stores_everywhere(configuration):
            return  # a replica outside the key's preference list need not store it
        record, ledger, stored = msgspec.msgpack.encode((last.value,)), ledgers[replica], self._stored.get(last.key, {})
        mark_checked(self, "acknowledged implies durable")
        if ledger.holds(record):
            return
        # Of two writes in the same step, only the later one is stored.
        if record not in stored or not any(
            stamp > stored[record] and ledger.holds(each) for each, stamp in stored.items()
        ):
            raise Violation("acknowledged implies durable", f"r{replica} acknowledges {last!r} before it is durable")
