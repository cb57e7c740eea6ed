"""The master: who stands in the chain is decided by all members of the cluster, by a MultiPaxos of their own.

Its log holds proposed orders. One takes effect if its number follows that of the order before; so of rival proposals
the first wins, and the others are void. What has taken effect is written down beside the log, which may then forget it.
"""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.interface import (
    Command,
    Context,
    Deliver,
    Effects,
    Event,
    Message,
    Proposed,
    Put,
    ReplicaId,
    SnapshotInstalled,
    SnapshotTaken,
    Ticket,
)
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.step import StepState

from .messages import STATE_TABLE, VIEW_KEY, CurrentView, ProposeView, View, ViewRecord, ViewRequest
from .messages import MasterMessage as Wrapped
from .options import ChainOptions

PART: Final = 0

_orders = msgspec.msgpack.Decoder(View)


class Master:
    """One replica's part in it."""

    def __init__(self, core: StepState, context: Context, options: ChainOptions, bugs: frozenset[str]) -> None:
        self._core = core
        self._recorded: deque[tuple[Ticket, int]] = deque()
        """The slots of orders that the log has not been told of as written down, each with its ticket."""
        standing = core.stable.get(STATE_TABLE, VIEW_KEY)
        if isinstance(standing, ViewRecord):
            self.order, self._slot = standing.order, standing.slot
        else:
            self.order, self._slot = View(0, context.configuration.replicas), 0
        own = replace(context, applied=self._slot, snapshot=self._slot, base=0, snapshot_mark=b"", voting=core.voting)
        self._part = EmbeddedProtocol(
            core, PART, lambda context: MultiPaxos(context, options, bugs=bugs), own, _wrapped
        )

    def start(self) -> None:
        """Begin to take part, in a turn of the host. Raises `CorruptRecord`."""
        self._digest(self._part.start())

    @property
    def leader(self) -> ReplicaId | None:
        """Who leads the master, as far as is known here."""
        return self._part.status().leader

    @property
    def standing(self) -> CurrentView:
        """The last order that is known here."""
        return CurrentView(self._slot, self.order)

    # --------------------------------------------------------------------------------------------------------- events

    def hear(self, event: Event) -> None:
        """An event for the log."""
        self._part.events.append(event)

    def timer_fired(self, name: str) -> bool:
        """Is this timer the log's?"""
        return self._part.timer_fired(name)

    def persisted(self, ticket: Ticket) -> None:
        """The host's tickets up to this one are durable."""
        self._part.persisted(ticket)

    def propose(self, members: tuple[ReplicaId, ...]) -> None:
        """Have these follow the present order. Nothing may come of it."""
        order = View(self.order.number + 1, members)
        leader = self.leader
        if leader == self._core.replica:
            self.on_propose(ProposeView(order))
        elif leader is not None:
            self._core.send(leader, ProposeView(order))

    def on_propose(self, message: ProposeView) -> None:
        """Somebody wants another order."""
        if message.order.number == self.order.number + 1:
            self._part.events.append(Proposed((Command(msgspec.msgpack.encode(message.order)),)))

    def on_behind(self, sender: ReplicaId) -> None:
        """Tell which order stands, once that is durable here."""
        self._core.send(sender, self.standing, self._core.written)

    def on_stands(self, message: CurrentView) -> None:
        """An order that the log here has not led to, and perhaps does not any more."""
        if message.slot > self._slot:
            self._stand(message.slot, message.order)

    def settle(self) -> None:
        """The log's turn. An order that is durable is a snapshot to it: its own, if it has come that far by now."""
        slot = 0
        while self._recorded and self._recorded[0][0] <= self._core.durable:
            slot = self._recorded.popleft()[1]
        if slot:
            delivered = self._part.status().delivered
            assert isinstance(delivered, int)
            self._part.events.insert(0, SnapshotTaken(slot) if slot <= delivered else SnapshotInstalled(slot))
        effects = self._part.step()
        if effects is not None:
            self._digest(effects)

    def _digest(self, effects: Effects) -> None:
        for delivery in effects.deliveries:
            self._take(delivery)
        if effects.snapshot_wish is not None:
            self._core.send(effects.snapshot_wish.peer, ViewRequest())

    def _take(self, delivery: Deliver) -> None:
        for command in delivery.commands:
            order = _orders.decode(command.payload)
            if order.number == self.order.number + 1:
                self._stand(delivery.position, order)

    def _stand(self, slot: int, order: View) -> None:
        core = self._core
        self._slot, self.order = slot, order
        core.writes.append(Put(STATE_TABLE, VIEW_KEY, ViewRecord(slot, order)))
        self._recorded.append((core.written, slot))

    def check(self) -> None:
        """Assert the log's invariants."""
        self._part.check()


def _wrapped(part: int, message: Message) -> Message:
    return Wrapped(part, message)  # type: ignore[arg-type]  # what MultiPaxos sends
