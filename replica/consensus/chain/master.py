"""The chain's configuration master: an embedded MultiPaxos group of all cluster members that decides views.

Its log holds proposed views. A view takes effect if its number follows that of the current view, so the first of
several rival proposals wins. The current view is persisted separately, and the log may then discard it.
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

from .messages import STATE_TABLE, VIEW_KEY, CurrentView, MasterMessage, ProposeView, View, ViewRecord, ViewRequest
from .options import ChainOptions

PART: Final = 0

_views = msgspec.msgpack.Decoder(View)


class Master:
    """One replica's part of the master."""

    def __init__(self, state: StepState, context: Context, options: ChainOptions, bugs: frozenset[str]) -> None:
        self._state = state
        self._recorded: deque[tuple[Ticket, int]] = deque()
        """The ticket and slot of each persisted view that has not yet been reported to the log as a snapshot."""
        record = state.stable.get(STATE_TABLE, VIEW_KEY)
        if isinstance(record, ViewRecord):
            self.view, self._slot = record.view, record.slot
        else:
            self.view, self._slot = View(0, context.configuration.replicas), 0
        own = replace(context, applied=self._slot, snapshot=self._slot, base=0, snapshot_mark=b"", voting=state.voting)
        self._part = EmbeddedProtocol(state, PART, lambda context: MultiPaxos(context, options, bugs=bugs), own, _wrap)

    def start(self) -> None:
        """Start the embedded log, within a step of the host. Raises `CorruptRecord`."""
        self._apply_effects(self._part.start())

    @property
    def leader(self) -> ReplicaId | None:
        """The master's leader, if this replica knows it."""
        return self._part.status().leader

    @property
    def current(self) -> CurrentView:
        """The latest view known here."""
        return CurrentView(self._slot, self.view)

    # --------------------------------------------------------------------------------------------------------- events

    def enqueue(self, event: Event) -> None:
        """Queue an event for the embedded log."""
        self._part.events.append(event)

    def timer_fired(self, name: str) -> bool:
        """Pass a timer to the embedded log. Return False if it is not one of its timers."""
        return self._part.timer_fired(name)

    def persisted(self, ticket: Ticket) -> None:
        """Record that the host's tickets up to ``ticket`` are durable."""
        self._part.persisted(ticket)

    def propose(self, members: tuple[ReplicaId, ...]) -> None:
        """Propose ``members`` as the next view. The proposal may be lost."""
        view = View(self.view.number + 1, members)
        leader = self.leader
        if leader == self._state.replica:
            self.on_propose(ProposeView(view))
        elif leader is not None:
            self._state.send(leader, ProposeView(view))

    def on_propose(self, message: ProposeView) -> None:
        """Propose a peer's view if it follows the current one."""
        if message.view.number == self.view.number + 1:
            self._part.events.append(Proposed((Command(msgspec.msgpack.encode(message.view)),)))

    def send_view(self, sender: ReplicaId) -> None:
        """Send the current view to a peer, once it is durable here."""
        self._state.send(sender, self.current, self._state.written)

    def on_current_view(self, message: CurrentView) -> None:
        """Adopt a later view that the local log has not delivered, and perhaps never will."""
        if message.slot > self._slot:
            self._adopt(message.slot, message.view)

    def advance(self) -> None:
        """Step the embedded log. A durable view is its snapshot: taken if the log has reached it, else installed."""
        slot = 0
        while self._recorded and self._recorded[0][0] <= self._state.durable:
            slot = self._recorded.popleft()[1]
        if slot:
            delivered = self._part.status().delivered
            assert isinstance(delivered, int)
            self._part.events.insert(0, SnapshotTaken(slot) if slot <= delivered else SnapshotInstalled(slot))
        effects = self._part.step()
        if effects is not None:
            self._apply_effects(effects)

    def _apply_effects(self, effects: Effects) -> None:
        for delivery in effects.deliveries:
            for command in delivery.commands:
                view = _views.decode(command.payload)
                if view.number == self.view.number + 1:
                    self._adopt(delivery.position, view)
        if effects.snapshot_wish is not None:
            self._state.send(effects.snapshot_wish.peer, ViewRequest())

    def _adopt(self, slot: int, view: View) -> None:
        state = self._state
        self._slot, self.view = slot, view
        state.writes.append(Put(STATE_TABLE, VIEW_KEY, ViewRecord(slot, view)))
        self._recorded.append((state.written, slot))

    def check(self) -> None:
        self._part.check()


def _wrap(part: int, message: Message) -> Message:
    return MasterMessage(part, message)  # type: ignore[arg-type]  # what MultiPaxos sends
