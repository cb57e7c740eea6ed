"""The CASPaxos acceptor: a durable promise and accepted record for each key."""

from __future__ import annotations

from replica.consensus.interface import Put
from replica.consensus.step import StepState

from .messages import NEVER, TABLE, Ballot, PrepareItem, Promise, Proposal, Register, Vote

EMPTY = Register(NEVER, NEVER, b"")


class Acceptor:
    """Answers prepares and proposals. A reply may be sent once the step's writes are durable."""

    def __init__(self, state: StepState) -> None:
        self._state = state
        self._fresh: dict[bytes, Register] = {}
        """This step's writes."""

    def begin(self) -> None:
        """Start a step. The previous step's writes are now readable from storage."""
        self._fresh = {}

    def held(self, key: bytes) -> Register:
        fresh = self._fresh.get(key)
        if fresh is not None:
            return fresh
        stored = self._state.stable.get(TABLE, key)
        assert stored is None or isinstance(stored, Register)
        return stored or EMPTY

    def promised(self, key: bytes) -> Ballot:
        return self.held(key).promised

    def _write(self, key: bytes, register: Register) -> None:
        self._fresh[key] = register
        self._state.writes.append(Put(TABLE, key, register))

    def prepare(self, item: PrepareItem) -> Promise:
        """Phase 1: promise unless a higher ballot was promised. Idempotent."""
        register = self.held(item.key)
        if item.ballot != NEVER:
            if item.ballot < register.promised:
                return Promise(item.request, NEVER, b"", register.promised)
            if item.ballot > register.promised:
                self._promise(item, register)
        return Promise(item.request, register.accepted, register.record)

    def _promise(self, item: PrepareItem, register: Register) -> None:
        self._write(item.key, Register(item.ballot, register.accepted, register.record))

    def accept(self, proposal: Proposal) -> Vote:
        """Phase 2: accept unless a higher ballot was promised."""
        register = self.held(proposal.key)
        if proposal.ballot < register.promised:
            return Vote(proposal.request, register.promised)
        if proposal.ballot != register.accepted:
            self._write(proposal.key, Register(proposal.ballot, proposal.ballot, proposal.record))
        return Vote(proposal.request)
