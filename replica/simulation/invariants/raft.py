"""Invariant checker for Raft's published safety properties.

Raft's messages carry a term but no epoch, and terms restart in each epoch, so the checker resets at every epoch.
"""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Final, TypeAlias

from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.consensus.raft.messages import (
    Append,
    Appended,
    Commit,
    Heartbeat,
    HeartbeatAck,
    Mismatch,
    PreVote,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    Resume,
    SnapshotHint,
    StaleTerm,
    Vote,
)
from replica.consensus.slots.values import encode_batch
from replica.simulation.invariants.base import InvariantChecker, Ledger, check_durable, declared_quorums
from replica.simulation.invariants.coverage import coverage_of, mark_checked, recognize, tracked
from replica.simulation.violation import Violation

Position: TypeAlias = tuple[int, int]
"""An entry's term and index, by which Raft compares logs."""


IN_TERM: Final = (
    Append,
    Appended,
    Commit,
    SnapshotHint,
    Heartbeat,
    HeartbeatAck,
    Mismatch,
    ReadIndex,
    ReadIndexReply,
    StaleTerm,
    RequestVote,
    Resume,
    Vote,
)
"""Messages that carry their sender's current term. A PreVote names a term that has not started yet."""


@tracked("raft")
class RaftChecker(InvariantChecker):
    """Checks election safety, monotonic terms, log matching, leader completeness and durability on a majority."""

    checks = (
        "one vote a term",
        "one leader a term",
        "terms never go back",
        "log matching",
        "leader completeness",
        "acknowledged entries are kept",
        "decided implies durable",
    )

    def __init__(self) -> None:
        self._epoch = 0
        self._votes: dict[tuple[ReplicaId, int], ReplicaId] = {}
        self._leaders: dict[int, ReplicaId] = {}
        self._terms: dict[ReplicaId, int] = {}
        self._entries: dict[Position, tuple[bytes, int]] = {}
        """By term and index, the value of an entry and the term of the one before it."""
        self._logs: dict[int, dict[int, int]] = {}
        """By leader's term and index, the term of the entry in its log, as far as its appends show."""
        self._acknowledged: dict[ReplicaId, Position] = {}
        """The highest entry that each replica has acknowledged, in Raft's log order."""
        self._candidates: dict[tuple[int, ReplicaId], Position] = {}
        """By term and candidate, the end of the log that it campaigned with."""
        self._decided: dict[int, tuple[int, bytes]] = {}
        """By position: the highest term of any replica when it was decided, and the value."""
        self._highest = 0

    def _enter_epoch(self, epoch: int) -> bool:
        """Reset the checker if ``epoch`` is new. Return True if it is the latest one."""
        if epoch > self._epoch:
            RaftChecker.__init__(self)
            self._epoch = epoch
        return epoch == self._epoch

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        quorums = declared_quorums(self, configuration)
        return quorums.phase1(replicas) and quorums.phase2(replicas)

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        if not self._enter_epoch(epoch):
            return
        message = recognize(self, send.message)
        if isinstance(message, PreVote | RequestVote):
            self._check_campaign(replica, message)
        if isinstance(message, Vote):
            mark_checked(self, "one vote a term")
            self._check_vote(replica, message.term, send.to[0])
        if isinstance(message, Append | Commit | Heartbeat | SnapshotHint):
            self._check_leader(replica, message)
        if isinstance(message, IN_TERM):
            mark_checked(self, "terms never go back")
            if message.term < self._terms.get(replica, 0):
                raise Violation(
                    "terms never go back",
                    f"r{replica} sends {type(message).__name__} of term {message.term} after it was in "
                    f"{self._terms[replica]}",
                )
            self._terms[replica] = message.term
            self._highest = max(self._highest, message.term)
        if isinstance(message, Append):
            self._check_append(replica, message)
        elif isinstance(message, Appended) and message.voting:
            term = self._logs.get(message.term, {}).get(message.index)
            if term is not None:
                self._acknowledged[replica] = max(self._acknowledged.get(replica, (0, 0)), (term, message.index))

    def wiped(self, replica: ReplicaId) -> None:
        self._terms.pop(replica, None)  # it may follow a stale leader; its votes are still remembered

    def _check_campaign(self, replica: ReplicaId, message: PreVote | RequestVote) -> None:
        if isinstance(message, RequestVote):
            self._check_vote(replica, message.term, replica)
            self._candidates[message.term, replica] = (message.last_term, message.last_index)
        acknowledged = self._acknowledged.get(replica)
        if acknowledged is None or coverage_of(self).unrecognized:  # a hidden election may have superseded the entry
            return
        mark_checked(self, "acknowledged entries are kept")
        if (message.last_term, message.last_index) < acknowledged and not self._is_superseded(acknowledged):
            raise Violation(
                "acknowledged entries are kept",
                f"r{replica} has a log that ends at {message.last_index} in term {message.last_term}, after it had "
                f"acknowledged an entry of term {acknowledged[0]} at {acknowledged[1]}",
            )

    def _is_superseded(self, entry: Position) -> bool:
        """Return True if a later leader was elected without the entry. It may replace it, even with older entries."""
        return any(
            term > entry[0] and self._candidates.get((term, leader), entry) < entry
            for term, leader in self._leaders.items()
        )

    def _check_vote(self, replica: ReplicaId, term: int, candidate: ReplicaId) -> None:
        known = self._votes.setdefault((replica, term), candidate)
        if known != candidate:
            raise Violation("one vote a term", f"r{replica} votes for r{candidate} in term {term}, after r{known}")

    def _check_leader(self, replica: ReplicaId, message: Append | Commit | Heartbeat | SnapshotHint) -> None:
        mark_checked(self, "one leader a term")
        known = self._leaders.setdefault(message.term, replica)
        if known != replica:
            raise Violation(
                "one leader a term",
                f"r{replica} sends {type(message).__name__} in term {message.term}, in which r{known} led",
            )

    def _check_append(self, replica: ReplicaId, message: Append) -> None:
        log = self._logs.setdefault(message.term, {})
        log[message.prev_index] = before = message.prev_term
        for index, entry in enumerate(message.entries, message.prev_index + 1):
            log[index] = entry.term
            mark_checked(self, "log matching")
            known = self._entries.setdefault((entry.term, index), (entry.value, before))
            if known != (entry.value, before):
                raise Violation(
                    "log matching",
                    f"r{replica} sends an entry of term {entry.term} at {index}, behind one of term {before}, that "
                    "differs from the entry of that term which was sent before",
                )
            before = entry.term
            term, value = self._decided.get(index, (message.term, entry.value))
            if self._decided:
                mark_checked(self, "leader completeness")
            if message.term > term and value != entry.value:
                raise Violation(
                    "leader completeness",
                    f"r{replica} leads term {message.term} with an entry at {index} that is not what was committed "
                    f"there in term {term} at the latest",
                )

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        # A hidden message may have had a higher term, and a copy may encode its entries in another way.
        if self._enter_epoch(configuration.epoch) and not coverage_of(self).unrecognized:
            value = encode_batch(commands)
            entries = (self._entries.get((log.get(position, 0), position)) for log in self._logs.values())
            if any(entry and entry[0] == value for entry in entries):
                self._decided[position] = (self._highest, value)
        check_durable(self, position, commands, configuration, ledgers, quorums_of=partial(declared_quorums, self))
