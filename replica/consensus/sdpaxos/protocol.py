"""One replica: what it does as the sequencer, and for the logs that it leads."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.composition.merged_logs import LogMessage, Merge, MergedLogs, Place
from replica.consensus.interface import (
    Context,
    Effects,
    Event,
    Message,
    Proposed,
    Received,
    ReplicaId,
    Send,
    Status,
    Yield,
)
from replica.consensus.multipaxos.messages import Accept, Accepted, Commit

from .messages import Placed, Voted
from .options import SdPaxosOptions
from .ordering import NOTHING, Ordering, up_to
from .votes import Votes

TWO_DECIDE_MAX: Final = 3
"""In clusters of so many replicas two are a majority."""


class SdPaxos(MergedLogs):
    """The package's docstring tells the theory."""

    _merge: Ordering

    def __init__(self, context: Context, options: SdPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        members = len(context.configuration.replicas)

        def merge(start: Place) -> Merge:
            hasty = "a snapshot forgets half an entry of the order" in bugs
            return Ordering(start, hasty=hasty, heedless="commands delivered without their order" in bugs)

        super().__init__(context, options, merge, Place(0, (0,) * (members + 1)), bugs)
        self._order = members
        """The number of the log that is the order."""
        self._votes = Votes() if members <= TWO_DECIDE_MAX else None
        self._proposed = [0] * members
        """By log, the last slot in which something is known to be proposed."""
        self._asked = [0] * members
        """By log, the slot up to which this replica, as the sequencer, has asked for places."""
        self._missed = [0] * members
        """By log, the last slot that was known a heartbeat ago."""
        self._waited_for = [0] * members
        """By log, the slot up to which others wait for it: the place may be unknown here, where the log is led."""

    # ------------------------------------------------------------------------------------------------------- proposals

    def _hear(self, sender: ReplicaId, message: Message) -> None:
        match message:
            case LogMessage(log, Accept() as accept):
                last = accept.first + len(accept.values) - 1
                if log < self._order:
                    self._proposed[log] = max(self._proposed[log], last)
                elif "an order believed before it is decided" in self._bugs:
                    self._parts[log].events.append(Received(sender, Commit(accept.ballot, last)))
            case Voted() if self._votes is not None:
                self._votes.heard(message)
            case Placed(log, slot) if log < self._order:
                self._waited_for[log] = max(self._waited_for[log], slot)
            case _:
                pass

    def _digest(self, part: EmbeddedProtocol, effects: Effects) -> None:
        super()._digest(part, effects)
        written = self._state.written
        for send in effects.sends:
            match send.message:
                case Accept(_, first, values) if part.number < self._order:
                    self._proposed[part.number] = max(self._proposed[part.number], first + len(values) - 1)
                case Accept(ballot, first, values) if self._votes is not None:
                    # The own vote is among what this turn writes, or was written before.
                    self._state.effects.sends.append(Send(send.to, Voted(ballot, first, len(values)), written))
                case Accepted() as accepted if self._votes is not None and part.number == self._order:
                    self._votes.cast(accepted, written)
                case _:
                    pass

    def _prepare(self, part: EmbeddedProtocol) -> None:
        if part.number < self._order:
            self._fill(part)
            return
        if self._votes is not None:
            commit = self._votes.decided(self._state.durable, self._merge.known[self._order])
            if commit is not None:
                self._counters["orders_known_early"] += 1
                part.events.append(Received(commit.ballot.replica, commit))
        self._place(part)

    def _place(self, order: EmbeddedProtocol) -> None:
        """As the sequencer, give places to what was proposed and has none."""
        merge = self._merge
        wanted = []
        for log, asked in enumerate(self._asked):
            last = max(self._proposed[log], merge.known[log])
            if last > max(asked, merge.placed[log]):
                wanted.append((log, last))
        if wanted and self._leads(order):
            for log, last in wanted:
                self._asked[log] = last
            order.events.append(Proposed(tuple(up_to(log, last) for log, last in wanted)))

    def _fill(self, part: EmbeddedProtocol) -> None:
        """Nobody knows of a command for a slot that has a place: let there be none."""
        placed = max(self._merge.placed[part.number], self._waited_for[part.number])
        if placed <= self._merge.known[part.number] or not self._leads(part):
            return
        status = part.status()
        assert isinstance(status.decided, int)
        if placed > status.decided + status.in_flight and "what has a place is never filled" not in self._bugs:
            self._counters["filled"] += 1
            part.events.append(Proposed((NOTHING,)))

    def _tick(self) -> None:
        """Who leads a log need not be in touch with the sequencer: tell it what has a place and does not come."""
        merge = self._merge
        for part, missed in zip(self._parts, self._missed, strict=False):
            log = part.number
            if merge.placed[log] > merge.known[log] == missed:
                leader = part.status().leader
                if leader is not None and leader != self._state.replica:
                    self._state.send(leader, Placed(log, merge.placed[log]))
        self._missed = merge.known[: self._order]

    def _refused(self, part: EmbeddedProtocol) -> None:
        """What was asked for is to be asked for again."""
        if part.number == self._order:
            self._asked = [0] * self._order

    def _on_rare(self, event: Event) -> None:
        if isinstance(event, Yield) and event.successor is not None:
            self._parts[self._order].events.append(event)  # it is about who leads all, not about this replica's own log
        else:
            super()._on_rare(event)

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """The replica's own view; the leader is the sequencer."""
        found = super().status()
        if not self._parts:
            return found
        order = self._parts[self._order].status()
        role = "sequencer" if order.leader == self._state.replica else "replica"
        return replace(found, role=role if self._state.voting else "learner", leader=order.leader, ballot=order.ballot)
