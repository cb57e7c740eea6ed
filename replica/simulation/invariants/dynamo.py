"""What Dynamo's own messages and the disks give away."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from replica.consensus.abd.messages import Stamp, Store
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.kv.batches import unpack
from replica.kv.operations import Put
from replica.simulation.invariants.abd import AbdChecker
from replica.simulation.invariants.base import Ledger
from replica.simulation.violation import Violation


class DynamoChecker(AbdChecker):
    """A stamp names one record for ever, and a write that is answered is on the disk of the replica that answers."""

    checks = (*AbdChecker.checks, "acknowledged implies durable")

    def __init__(self) -> None:
        super().__init__()
        self._stored: dict[bytes, dict[bytes, Stamp]] = {}
        """By key, the records that were sent to others, with their stamps."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """See the base."""
        super().sent(replica, send, epoch)
        self._note(send)

    def unheard(self, replica: ReplicaId, send: Send) -> None:
        """It may answer clients all the same, and the stamps tell which of their writes took the place of another."""
        self._note(send)

    def _note(self, send: Send) -> None:
        if isinstance(send.message, Store):
            for kept in send.message.kept:
                self._stored.setdefault(kept.key, {})[kept.record] = kept.stamp

    def answered(
        self,
        replica: ReplicaId,
        command: Command,
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """See the base."""
        last = unpack(command.payload).operations[-1]
        if not isinstance(last, Put) or configuration.options.get("n", 0) not in {0, len(configuration.members)}:
            return  # whoever is no home of a key need not keep it
        record, ledger, stored = msgspec.msgpack.encode((last.value,)), ledgers[replica], self._stored.get(last.key, {})
        if ledger.holds(record):
            return
        # Of two writes that came together, the later one alone is written.
        if record not in stored or not any(
            stamp > stored[record] and ledger.holds(each) for each, stamp in stored.items()
        ):
            raise Violation("acknowledged implies durable", f"r{replica} answers {last!r} and has it not on disk")
