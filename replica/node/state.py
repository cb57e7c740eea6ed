"""One interface to the three kinds of state machine: totally ordered, ordered per key, and registers.

`make_state` picks the implementation from the protocol's capabilities, so the rest of the replica need not inspect the
state machine's type.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from replica.consensus.frontiers import covers, reach
from replica.consensus.interface import Capabilities, Frontier, Registers, object_of
from replica.driver.manifest import SnapshotManifest
from replica.kv.fingerprints import Fingerprint, fingerprint_of, object_fingerprint_of
from replica.kv.history import History
from replica.kv.machine import Digest, StateMachine, digest_of
from replica.kv.objects import (
    AtomicRegisters,
    ObjectDigest,
    ObjectMachine,
    PlainRegisters,
    RegisterMachine,
    SupportedOperations,
    object_digest_of,
)
from replica.kv.operations import Transaction
from replica.kv.store import Reader, Store

Machine: TypeAlias = StateMachine | ObjectMachine | RegisterMachine


class ReplicatedState:
    """A state machine, and the operations on it that depend on its kind. The defaults do nothing."""

    machine: Machine
    ordered: StateMachine | None = None
    """The machine if it has a total order, which revisions, watches, leases and learner catch-up require."""
    has_snapshots = True
    """False for registers, whose only state is the protocol's log records."""

    @property
    def restored_revision(self) -> int:
        """The revision at which the history restarted after a restore or a forced recovery; 0 if it never has."""
        origin = None if self.ordered is None else self.ordered.history.origin
        return 0 if origin is None else origin.revision

    @property
    def history(self) -> History:
        """The revision history. Requires a total order."""
        assert self.ordered is not None, "only a total order has a history"
        return self.ordered.history

    @property
    def progress(self) -> int:
        """The number of applied positions, summed over all objects."""
        return reach(self.machine.applied)

    @property
    def newest_session(self) -> int:
        """The highest session id applied, where replicas generate the ids."""
        return 0

    def covers(self, frontier: Frontier) -> bool:
        """Return True if everything up to ``frontier`` has been applied."""
        return covers(self.machine.applied, frontier)

    def is_too_wide(self, transaction: Transaction) -> bool:
        """Return True if a range in ``transaction`` covers too many keys to be executed in one step."""
        return False

    def check_session_origin(self, session: int) -> str:
        """Return an error message if the session predates a restore or a forced recovery; else an empty string."""
        return ""

    def skip_seal(self, manifest: SnapshotManifest) -> None:
        """Advance over the position of the seal that ``manifest`` follows, which has nothing to apply."""

    def checkpoint(self) -> None:
        """Commit everything that was applied."""
        self.machine.commit()

    @staticmethod
    def digest(reader: Reader, between: Callable[[], None]) -> Digest | ObjectDigest:
        """Hash a view of the state, calling ``between`` periodically. Requires `has_snapshots`."""
        raise NotImplementedError

    @staticmethod
    def fingerprint(reader: Reader, between: Callable[[], None], *, first: int, last: int) -> Fingerprint:
        """Like `digest`, in parts that can be compared. A total order can restrict it to a range of revisions."""
        raise NotImplementedError


class _TotalOrderState(ReplicatedState):
    machine: StateMachine

    def __init__(self, store: Store) -> None:
        self.machine = self.ordered = StateMachine(store)

    def check_session_origin(self, session: int) -> str:
        origin = self.machine.history.origin
        if origin is None or session >= origin.session:
            return ""
        return (
            f"session {session} is from before this store was restored from a backup, or recovered without its "
            f"majority: the latest acknowledged writes may be lost, and the history restarts at revision "
            f"{origin.revision}; reconnect, and read the current state before continuing"
        )

    def skip_seal(self, manifest: SnapshotManifest) -> None:
        if manifest.frontier == manifest.base == self.machine.applied + 1:
            self.machine.advance(self.machine.applied + 1)

    def checkpoint(self) -> None:
        self.machine.checkpoint()

    @staticmethod
    def digest(reader: Reader, between: Callable[[], None]) -> Digest:
        return digest_of(reader, between=between)

    @staticmethod
    def fingerprint(reader: Reader, between: Callable[[], None], *, first: int, last: int) -> Fingerprint:
        return fingerprint_of(reader, first=first, last=last, between=between)


class _PerKeyState(ReplicatedState):
    machine: ObjectMachine

    def __init__(self, store: Store, abilities: SupportedOperations) -> None:
        self.machine = ObjectMachine(store, abilities=abilities, object_of=object_of)

    @property
    def progress(self) -> int:
        return self.machine.progress

    @property
    def newest_session(self) -> int:
        return self.machine.newest_session

    def covers(self, frontier: Frontier) -> bool:
        return self.machine.covers(frontier) if isinstance(frontier, dict) else super().covers(frontier)

    def is_too_wide(self, transaction: Transaction) -> bool:
        return any(map(self.machine.too_wide, (transaction.then, transaction.otherwise)))

    @staticmethod
    def digest(reader: Reader, between: Callable[[], None]) -> ObjectDigest:
        return object_digest_of(reader, between=between)

    @staticmethod
    def fingerprint(reader: Reader, between: Callable[[], None], *, first: int, last: int) -> Fingerprint:
        return object_fingerprint_of(reader, between=between)


class _RegisterState(ReplicatedState):
    has_snapshots = False

    def __init__(self) -> None:
        self.machine = RegisterMachine()


def make_state(capabilities: Capabilities, store: Store) -> ReplicatedState:
    """Load the kind of state that a protocol needs from ``store``. Raises `CorruptState`."""
    if capabilities.registers:
        return _RegisterState()
    return _TotalOrderState(store) if capabilities.total_order else _PerKeyState(store, abilities_of(capabilities))


def abilities_of(capabilities: Capabilities) -> SupportedOperations:
    """Return the store operations that a protocol supports."""
    return SupportedOperations(
        total_order=capabilities.total_order,
        transactions=capabilities.transactions,
        compare_and_set=capabilities.compare_and_set,
    )


def make_registers(capabilities: Capabilities) -> Registers | None:
    """Return the register semantics for a register protocol, else None."""
    if not capabilities.registers:
        return None
    return AtomicRegisters() if capabilities.compare_and_set else PlainRegisters()
