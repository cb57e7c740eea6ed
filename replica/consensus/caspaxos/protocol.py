"""One replica: what it is asked, what it asks, and what it tells itself."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from typing import Any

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
    RejectRead,
    ReplicaId,
    Send,
    Status,
    Ticket,
    TimerFired,
    bounded_key,
)
from replica.consensus.step import StepState

from .acceptor import Acceptor
from .messages import Accept, Accepted, Prepare, PrepareItem, Promise, Promised, Proposal, Vote
from .options import CasPaxosOptions
from .proposer import Proposer

REPEAT_TIMER = "repeat"
ITEM_BYTES = 96
"""What an item of a message counts beside its record."""


class CasPaxos(Protocol):
    """The package's docstring tells the theory."""

    def __init__(self, context: Context, options: CasPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        if context.registers is None:
            raise ValueError("CASPaxos needs to be told what records mean: the driver gave it no registers")
        self._options = options
        self._core = core = StepState(context)
        self._counters: Counter[str] = Counter()
        self._acceptor = Acceptor(core, bugs)
        self._proposer = Proposer(
            core, options, context.registers, self._acceptor.promised, counters=self._counters, bugs=bugs
        )
        self._own: deque[tuple[Ticket, Promise | Vote]] = deque()
        """The own answers, which count when they are durable."""
        self._bugs = bugs

    def start(self, now: float) -> Effects:
        """Nothing is under way, and registers are read when they are needed."""
        self._core.begin(now)
        return self._core.finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core, proposer = self._core, self._proposer
        core.begin(now)
        self._acceptor.begin()
        for event in events:
            match event:
                case Received(sender, Prepare(asked)) if core.voting:
                    for question in asked:
                        proposer.rival_prepares(question)
                    self._reply(sender, [self._acceptor.ask(each) for each in asked])
                case Received(sender, Accept(proposals)) if core.voting:
                    for proposal in proposals:
                        proposer.rival_proposes(proposal)
                    self._reply(sender, [self._acceptor.accept(each) for each in proposals])
                case Received(sender, Promised(held)):
                    for each in held:
                        proposer.on_held(sender, each)
                case Received(sender, Accepted(votes)):
                    for vote in votes:
                        proposer.on_vote(sender, vote)
                case Proposed(commands):
                    for command in commands:
                        self._take(command)
                case Persisted(ticket):
                    core.durable = ticket
                case TimerFired():
                    for to, item in proposer.due():
                        self._ask(to, [item])
                case Admitted():
                    core.voting = True
                case ReadRequested(token) | Reconfigure(token):
                    core.effects.refused_reads.append(RejectRead(token, Reason.UNSUPPORTED))
                case _:
                    pass
        self._settle()
        due = proposer.next_due
        core.timer(REPEAT_TIMER, None if due is None else max(due, now))
        return core.finish()

    def _take(self, command: Command) -> None:
        touched = command.footprint
        keys = {*touched.reads, *touched.writes} if touched is not None else set()
        if len(keys) != 1 or touched is None or touched.ranges or touched.written_ranges:
            self._core.effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
        elif not self._core.voting:
            self._core.effects.rejections.append(Reject(command, Reason.NOT_LEADER, True))
        else:
            self._proposer.take(bounded_key(keys.pop()), command)

    def _settle(self) -> None:
        """Ask what has gathered, of this replica as well, as long as its own answers lead to further questions."""
        core, proposer = self._core, self._proposer
        while True:
            asked, proposer.asked = proposer.asked, []
            proposals, proposer.proposals = proposer.proposals, []
            self._ask(core.others, asked)
            self._ask(core.others, proposals)
            own: list[Promise | Vote] = [self._acceptor.ask(each) for each in asked]
            own += [self._acceptor.accept(each) for each in proposals]
            early = "own vote counted before its sync" in self._bugs
            self._own.extend((0 if early else core.written, each) for each in own)
            if not (self._own and self._own[0][0] <= core.durable):
                return
            while self._own and self._own[0][0] <= core.durable:
                answer = self._own.popleft()[1]
                if isinstance(answer, Promise):
                    proposer.on_held(core.replica, answer)
                else:
                    proposer.on_vote(core.replica, answer)

    def _ask(self, to: tuple[ReplicaId, ...], items: Sequence[PrepareItem | Proposal]) -> None:
        if to:
            for message in self._packed(items):
                self._core.effects.sends.append(Send(to, message))

    def _reply(self, to: ReplicaId, answers: Sequence[Promise | Vote]) -> None:
        for message in self._packed(answers):
            self._core.send(to, message, self._core.written)

    def _packed(self, items: Sequence[Any]) -> Iterable[Message]:
        """The items in messages of a bounded size."""
        chunk: list[Any] = []
        size = 0
        for item in items:
            bytes_ = ITEM_BYTES + len(getattr(item, "key", b"")) + len(getattr(item, "record", b""))
            if chunk and size + bytes_ > self._options.chunk_bytes_max:
                yield _message(chunk)
                chunk, size = [], 0
            chunk.append(item)
            size += bytes_
        if chunk:
            yield _message(chunk)

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """Every replica is like every other."""
        return Status(
            role="replica" if self._core.voting else "learner",
            leader=None,
            ballot="",
            decided={},
            delivered={},
            accepting=self._core.voting,
            in_flight=self._proposer.operations,
            counters=dict(self._counters),
        )

    def check(self) -> None:
        """Assert the invariants of what is under way."""
        self._proposer.check()


def _message(items: list[Any]) -> Message:
    match items[0]:
        case PrepareItem():
            return Prepare(tuple(items))
        case Proposal():
            return Accept(tuple(items))
        case Promise():
            return Promised(tuple(items))
        case _:
            return Accepted(tuple(items))
