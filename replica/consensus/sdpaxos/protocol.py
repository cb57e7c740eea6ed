"""The `SdPaxos` protocol class: sequencing, and filling ordered slots in the command logs that a replica leads."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.composition.merged_logs import LogMessage, MergedLogs, MergePoint, Merger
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
from replica.consensus.multipaxos.messages import Accept, Accepted
from replica.consensus.planting import plant

from .fast_path import FastPath
from .merger import FILLER, SequencedMerger, order_entry
from .messages import OrderNotice, SequencerVote
from .options import SdPaxosOptions

FAST_PATH_MEMBERS_MAX: Final = 3
"""The largest cluster in which two replicas are a majority."""


class SdPaxos(MergedLogs):
    """One SDPaxos replica. See the package docstring for the algorithm."""

    _merger: SequencedMerger

    def __init__(self, context: Context, options: SdPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """`bugs` is for tests (see `planted`)."""
        members = len(context.configuration.replicas)
        super().__init__(context, options, MergePoint(0, (0,) * (members + 1)), bugs)
        self._order = members
        """The number of the order log."""
        self._fast_path = FastPath() if members <= FAST_PATH_MEMBERS_MAX else None
        self._proposed = [0] * members
        """The last slot of each log known to have a proposal."""
        self._asked = [0] * members
        """The last slot of each log for which this replica, as sequencer, has proposed an order entry."""
        self._missed = [0] * members
        """The last decided slot of each log as of the previous tick."""
        self._waited_for = [0] * members
        """The last slot of each log that peers wait for. Its order entry may be unknown to the log's leader."""
        plant(self, bugs, __package__)

    def _create_merger(self, start: MergePoint) -> Merger:
        return SequencedMerger(start)

    # ------------------------------------------------------------------------------------------------------- proposals

    def _observe(self, sender: ReplicaId, message: Message) -> None:
        match message:
            case LogMessage(log, Accept(_, first, values)) if log < self._order:
                self._proposed[log] = max(self._proposed[log], first + len(values) - 1)
            case SequencerVote() if self._fast_path is not None:
                self._fast_path.heard(message)
            case OrderNotice(log, slot) if log < self._order:
                self._waited_for[log] = max(self._waited_for[log], slot)
            case _:
                pass

    def _handle_effects(self, part: EmbeddedProtocol, effects: Effects) -> None:
        super()._handle_effects(part, effects)
        written = self._state.written
        for send in effects.sends:
            match send.message:
                case Accept(_, first, values) if part.number < self._order:
                    self._proposed[part.number] = max(self._proposed[part.number], first + len(values) - 1)
                case Accept(ballot, first, values) if self._fast_path is not None:
                    # The local vote was written in this step or earlier.
                    self._state.effects.sends.append(Send(send.to, SequencerVote(ballot, first, len(values)), written))
                case Accepted() as accepted if self._fast_path is not None and part.number == self._order:
                    self._fast_path.cast(accepted, written)
                case _:
                    pass

    def _before_step(self, part: EmbeddedProtocol) -> None:
        if part.number < self._order:
            self._fill(part)
            return
        if self._fast_path is not None:
            commit = self._fast_path.decided(self._state.durable, self._merger.known[self._order])
            if commit is not None:
                self._counters["orders_known_early"] += 1
                part.events.append(Received(commit.ballot.replica, commit))
        self._sequence(part)

    def _sequence(self, order: EmbeddedProtocol) -> None:
        """As the sequencer, order the proposed slots that have no position yet."""
        merge = self._merger
        wanted = []
        for log, asked in enumerate(self._asked):
            last = max(self._proposed[log], merge.known[log])
            if last > max(asked, merge.placed[log]):
                wanted.append((log, last))
        if wanted and self._leads(order):
            for log, last in wanted:
                self._asked[log] = last
            order.events.append(Proposed(tuple(order_entry(log, last) for log, last in wanted)))

    def _fill(self, part: EmbeddedProtocol) -> None:
        """As a log's leader, propose a no-op if a slot is ordered but has no proposal."""
        placed = max(self._merger.placed[part.number], self._waited_for[part.number])
        if placed <= self._merger.known[part.number] or not self._leads(part):
            return
        status = part.status()
        assert isinstance(status.decided, int)
        if placed > status.decided + status.in_flight:
            self._counters["filled"] += 1
            part.events.append(Proposed((FILLER,)))

    def _tick(self) -> None:
        """Notify the leader of a stalled log of its ordered slots: it may be out of contact with the sequencer."""
        merge = self._merger
        for part, missed in zip(self._parts, self._missed, strict=False):
            log = part.number
            if merge.placed[log] > merge.known[log] == missed:
                leader = part.status().leader
                if leader is not None and leader != self._state.replica:
                    self._state.send(leader, OrderNotice(log, merge.placed[log]))
        self._missed = merge.known[: self._order]

    def _on_rejected(self, part: EmbeddedProtocol) -> None:
        """Arrange for lost order entries to be proposed again."""
        if part.number == self._order:
            self._asked = [0] * self._order

    def _on_rare(self, event: Event) -> None:
        if isinstance(event, Yield) and event.successor is not None:
            self._parts[self._order].events.append(event)  # this transfers the sequencer role, not a command log
        else:
            super()._on_rare(event)

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """Return the status, with the sequencer as the leader."""
        found = super().status()
        if not self._parts:
            return found
        order = self._parts[self._order].status()
        role = "sequencer" if order.leader == self._state.replica else "replica"
        return replace(found, role=role if self._state.voting else "learner", leader=order.leader, ballot=order.ballot)
