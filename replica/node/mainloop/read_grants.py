"""What the protocol is asked, reads above all, until it has answered and the state has come as far."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.frontiers import covers
from replica.consensus.interface import Event, Frontier, ReadRequested, RejectRead
from replica.node.clients.reads import Reads
from replica.node.clients.stream import PendingRead
from replica.node.state import Machine

__all__ = ["ReadGrants"]

PREPARED_TOKENS_MAX: Final = 4
"""While the reads of more turns wait, the answers to those that come in are not worked out ahead: nobody may be there
who lets them be given."""

PREPARED_BYTES_MAX: Final = 1 << 20
"""Nor are more answers of one turn than have this size, or one."""


class ReadGrants:
    """What one replica has asked and not been answered, by token."""

    def __init__(self, reads: Reads) -> None:
        """``reads``: who answers clients."""
        self.reads = reads
        self.asked: list[PendingRead] = []
        """Reads that have come in since the last turn."""
        self.granted: list[tuple[Frontier, int]] = []
        """What may be answered once the state has reached a frontier, in the order asked."""
        self.by_token: dict[int, list[PendingRead]] = {}
        self.questions: dict[int, Callable[[RejectRead | None], None]] = {}
        self._next_token = 1

    def take_token(self) -> int:
        """A token of its own for a question."""
        token = self._next_token
        self._next_token += 1
        return token

    def ask(self, events: list[Event]) -> int:
        """Have the reads that have arrived granted, all of a kind by one token. Returns the token of those whose
        answers can be prepared meanwhile; 0 when there are none.
        """
        reads, self.asked = self.asked, []
        by_lease = [read for read in reads if read.by_lease]
        if by_lease:
            reads = [read for read in reads if not read.by_lease]
            events.append(ReadRequested(self._token_for(by_lease), by_lease=True))
        if not reads:
            return 0
        token = self._token_for(reads)
        events.append(ReadRequested(token))
        return token

    def _token_for(self, reads: list[PendingRead]) -> int:
        token = self.take_token()
        self.by_token[token] = reads
        return token

    def prepare(self, token: int, machine: Machine) -> None:
        """Work out the answers to reads while the others are asked whether they may be given.

        A read may see the state as it stood at any moment since it came in, if by then everything had been applied that
        was decided before: so the answer counts if the read is granted at a position that the state had reached.
        """
        applied = machine.applied
        if not isinstance(applied, int) or len(self.by_token) > PREPARED_TOKENS_MAX:
            return
        room = PREPARED_BYTES_MAX
        for read in self.by_token.get(token, ()):
            if room <= 0:
                break
            self.reads.prepare(read, applied)
            room -= len(read.prepared)

    def answer(self, machine: Machine) -> None:
        """Answer what has been granted at a frontier that has been applied."""
        waiting: list[tuple[Frontier, int]] = []
        for frontier, token in self.granted:
            if not self._reached(frontier, machine):
                waiting.append((frontier, token))
                continue
            question = self.questions.pop(token, None)
            if question is not None:
                question(None)
            for read in self.by_token.pop(token, ()):
                if read.prepared and not covers(read.prepared_at, frontier):
                    read.prepared = b""
                self.reads.answer(read)
        self.granted = waiting

    def _reached(self, frontier: Frontier, machine: Machine) -> bool:
        """Has everything up to ``frontier`` been applied?"""
        return covers(machine.applied, frontier)

    def refuse(self, refused: RejectRead) -> None:
        """The protocol refuses what it was asked."""
        question = self.questions.pop(refused.token, None)
        if question is not None:
            question(refused)
        for read in self.by_token.pop(refused.token, ()):
            self.reads.reject(read, refused)

    def lose(self, reason: str) -> None:
        """Nothing will be granted by the protocol object that was asked."""
        self.granted = []
        for token in [*self.by_token, *self.questions]:
            self.refuse(RejectRead(token, reason))
