"""A replica's registers: promises and votes, by key."""

from __future__ import annotations

from replica.consensus.interface import Put
from replica.consensus.step import StepState

from .messages import NEVER, TABLE, Ballot, PrepareItem, Promise, Proposal, Register, Vote

EMPTY = Register(NEVER, NEVER, b"")


class Acceptor:
    """What it answers may leave once everything that this turn writes is durable."""

    def __init__(self, core: StepState, bugs: frozenset[str]) -> None:
        self._core = core
        self._bugs = bugs
        self._fresh: dict[bytes, Register] = {}
        """What this turn has written."""

    def begin(self) -> None:
        """A turn starts: what the last one wrote can be read."""
        self._fresh = {}

    def held(self, key: bytes) -> Register:
        """The register of a key."""
        fresh = self._fresh.get(key)
        if fresh is not None:
            return fresh
        stored = self._core.stable.get(TABLE, key)
        assert stored is None or isinstance(stored, Register)
        return stored or EMPTY

    def promised(self, key: bytes) -> Ballot:
        """The highest ballot that was promised for a key."""
        return self.held(key).promised

    def _hold(self, key: bytes, register: Register) -> None:
        self._fresh[key] = register
        self._core.writes.append(Put(TABLE, key, register))

    def ask(self, asked: PrepareItem) -> Promise:
        """1a: promise, unless something higher was promised. Asked again, the answer is the same."""
        register = self.held(asked.key)
        if asked.ballot != NEVER:
            if asked.ballot < register.promised:
                return Promise(asked.request, NEVER, b"", register.promised)
            if asked.ballot > register.promised and "promises nothing" not in self._bugs:
                self._hold(asked.key, Register(asked.ballot, register.accepted, register.record))
        return Promise(asked.request, register.accepted, register.record)

    def accept(self, proposal: Proposal) -> Vote:
        """2a: accept, unless something higher was promised."""
        register = self.held(proposal.key)
        if proposal.ballot < register.promised:
            return Vote(proposal.request, register.promised)
        if proposal.ballot != register.accepted:
            self._hold(proposal.key, Register(proposal.ballot, proposal.ballot, proposal.record))
        return Vote(proposal.request)
