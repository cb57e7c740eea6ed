"""The CASPaxos replica: dispatches events to its proposer and acceptor, and batches their messages."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from typing import Any

from replica.consensus.abd.registers import split_by_size
from replica.consensus.interface import (
    Admitted,
    Command,
    Context,
    Effects,
    Event,
    Message,
    Persisted,
    Proposed,
    Protocol,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    Reject,
    RejectRequest,
    ReplicaId,
    Send,
    Status,
    Ticket,
    TimerFired,
    bounded_key,
)
from replica.consensus.planting import plant
from replica.consensus.step import StepState

from .acceptor import Acceptor
from .messages import Accept, Accepted, Prepare, PrepareItem, Promise, Promised, Proposal, Vote
from .options import CasPaxosOptions
from .proposer import Proposer

REPEAT_TIMER = "repeat"
ITEM_BYTES = 96
"""Estimated size of a message item, without its key and record."""


_MESSAGE_OF: dict[type, Any] = {PrepareItem: Prepare, Proposal: Accept, Promise: Promised, Vote: Accepted}


class CasPaxos(Protocol):
    """One CASPaxos replica. The package docstring describes the protocol."""

    def __init__(self, context: Context, options: CasPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` is for tests only (see `planted`)."""
        if context.registers is None:
            raise ValueError("CASPaxos needs context.registers to interpret records, but the driver provided none")
        self._options = options
        self._state = state = StepState(context)
        self._counters: Counter[str] = Counter()
        self._acceptor = Acceptor(state)
        self._proposer = Proposer(state, options, context.registers, self._acceptor.promised, counters=self._counters)
        self._own: deque[tuple[Ticket, Promise | Vote]] = deque()
        """The local acceptor's replies, which count once they are durable."""
        plant(self, bugs, __package__)

    def start(self, now: float) -> Effects:
        """Start with no operations in flight. Registers are read on demand."""
        self._state.begin(now)
        return self._state.finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        state, proposer = self._state, self._proposer
        state.begin(now)
        self._acceptor.begin()
        for event in events:
            match event:
                case Received(sender, Prepare(prepares)) if state.voting:
                    for question in prepares:
                        proposer.rival_prepares(question)
                    self._reply(sender, [self._acceptor.prepare(each) for each in prepares])
                case Received(sender, Accept(proposals)) if state.voting:
                    for proposal in proposals:
                        proposer.rival_proposes(proposal)
                    self._reply(sender, [self._acceptor.accept(each) for each in proposals])
                case Received(sender, Promised(promises)):
                    for each in promises:
                        proposer.on_promise(sender, each)
                case Received(sender, Accepted(votes)):
                    for vote in votes:
                        proposer.on_vote(sender, vote)
                case Proposed(commands):
                    for command in commands:
                        self._take(command)
                case Persisted(ticket):
                    state.durable = ticket
                case TimerFired():
                    for to, item in proposer.due():
                        self._ask(to, [item])
                case Admitted():
                    state.voting = True
                case ReadRequested(token) | Reconfigure(token):
                    state.effects.refused_reads.append(RejectRequest(token, Reason.UNSUPPORTED))
                case _:
                    pass
        self._send_requests()
        due = proposer.next_due
        state.timer(REPEAT_TIMER, None if due is None else max(due, now))
        return state.finish()

    def _take(self, command: Command) -> None:
        touched = command.footprint
        keys = {*touched.reads, *touched.writes} if touched is not None else set()
        if len(keys) != 1 or touched is None or touched.ranges or touched.written_ranges:
            self._state.effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
        elif not self._state.voting:
            self._state.effects.rejections.append(Reject(command, Reason.NOT_LEADER, True))
        else:
            self._proposer.take(bounded_key(keys.pop()), command)

    def _send_requests(self) -> None:
        """Send the proposer's requests to all acceptors, repeating while local replies lead to further requests."""
        state, proposer = self._state, self._proposer
        while True:
            prepares, proposer.prepares = proposer.prepares, []
            proposals, proposer.proposals = proposer.proposals, []
            self._ask(state.others, prepares)
            self._ask(state.others, proposals)
            own: list[Promise | Vote] = [self._acceptor.prepare(each) for each in prepares]
            own += [self._acceptor.accept(each) for each in proposals]
            self._own.extend((self._own_reply_ticket(), each) for each in own)
            if not (self._own and self._own[0][0] <= state.durable):
                return
            while self._own and self._own[0][0] <= state.durable:
                answer = self._own.popleft()[1]
                if isinstance(answer, Promise):
                    proposer.on_promise(state.replica, answer)
                else:
                    proposer.on_vote(state.replica, answer)

    def _own_reply_ticket(self) -> Ticket:
        return self._state.written

    def _ask(self, to: tuple[ReplicaId, ...], items: Sequence[PrepareItem | Proposal]) -> None:
        if to:
            for message in self._pack(items):
                self._state.effects.sends.append(Send(to, message))

    def _reply(self, to: ReplicaId, answers: Sequence[Promise | Vote]) -> None:
        for message in self._pack(answers):
            self._state.send(to, message, self._state.written)

    def _pack(self, items: Sequence[Any]) -> Iterable[Message]:
        """Return the items in messages of bounded size."""
        chunks = split_by_size(items, _item_bytes, self._options.chunk_bytes_max)
        return (_MESSAGE_OF[type(chunk[0])](chunk) for chunk in chunks)

    def status(self) -> Status:
        """Return this replica's status. All replicas have the same role."""
        return Status(
            role="replica" if self._state.voting else "learner",
            leader=None,
            ballot="",
            decided={},
            delivered={},
            accepting=self._state.voting,
            in_flight=self._proposer.operations,
            counters=dict(self._counters),
        )

    def check(self) -> None:
        self._proposer.check()


def _item_bytes(item: object) -> int:
    return ITEM_BYTES + len(getattr(item, "key", b"")) + len(getattr(item, "record", b""))
