"""Planted bugs of SDPaxos, as overrides for tests to catch."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.composition.merged_logs import LogMessage, MergePoint, Merger
from replica.consensus.composition.planted import BUGS as SEALING_BUGS
from replica.consensus.interface import Command, Message, ProtocolSpec, Received, ReplicaId
from replica.consensus.multipaxos.messages import Accept, Commit
from replica.consensus.planting import bug, plant, with_bugs

from .merger import SequencedMerger
from .protocol import SdPaxos
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "commands delivered without their order": "every replica delivers them as they come",
    "an order believed before it is decided": "two replicas deliver the same commands in different orders",
    "a snapshot forgets half an entry of the order": "a replica that starts from it skips commands",
    "what has a place is never filled": "all replicas wait for a command that was lost with its proposer",
    **SEALING_BUGS,
}
"""The effect of each bug, by name."""


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, SdPaxos, BUGS, names)


@bug()
class FaultyMergerFactory(SdPaxos):
    def _create_merger(self, start: MergePoint) -> Merger:
        merger = super()._create_merger(start)
        plant(merger, self._bugs, __package__)
        return merger


@bug("commands delivered without their order", "a snapshot forgets half an entry of the order")
class UncheckedOrder(SequencedMerger):
    check = Merger.check


@bug("commands delivered without their order")
class ArrivalOrder(SequencedMerger):
    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        self._order.extend((self._slots[-1], deque([(log, slot)])) for log, slot in enumerate(self.known[:-1]))
        return super().due()


@bug("a snapshot forgets half an entry of the order")
class EarlyMergePoint(SequencedMerger):
    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        for delivery in super().due():
            self._slots[-1] = self._order[0][0]
            self._points[-1] = MergePoint(self.position, tuple(self._slots))
            yield delivery


@bug("an order believed before it is decided")
class UndecidedOrder(SdPaxos):
    def _observe(self, sender: ReplicaId, message: Message) -> None:
        super()._observe(sender, message)
        match message:
            case LogMessage(log, Accept(ballot, first, values)) if log == self._order:
                self._parts[log].events.append(Received(sender, Commit(ballot, first + len(values) - 1)))
            case _:
                pass


@bug("what has a place is never filled")
class UnfilledSlots(SdPaxos):
    def _fill(self, part: EmbeddedProtocol) -> None:
        pass
