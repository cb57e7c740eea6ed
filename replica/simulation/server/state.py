"""Replicated state of a simulated host: the production state machines over an in-memory store.

A *process* crash reverts the store to its last commit. After a *power cut* none of it is trusted, and the state is
rebuilt from the manifest's snapshot and the log.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping

import msgspec

from replica.consensus.frontiers import covers
from replica.consensus.interface import Capabilities, Command, Deliver, Footprint, Frontier, Install, Registers
from replica.driver.manifest import SnapshotManifest
from replica.kv.batches import (
    encode_operations,
    encode_results,
    footprint,
    pack_payload,
    unpack,
    validate_batch,
    validate_reads,
)
from replica.kv.layout import META, SESSIONS
from replica.kv.machine import Digest, StateMachine
from replica.kv.objects import AtomicRegisters, ObjectMachine, PlainRegisters, SupportedOperations, split_batch
from replica.kv.objects.machine import KEYS
from replica.kv.objects.record import decode_record, encode_record
from replica.kv.operations import BATCH_OPERATIONS_MAX, OpenSession
from replica.kv.outcomes import Outcome
from replica.kv.sessions import RAISED_LIMITS, SESSIONS_MAX, SessionLimits
from replica.kv.steps import STEP_RECORDS, Steps, finish
from replica.simulation.controls import Controls
from replica.simulation.environment import frames
from replica.simulation.environment.corruptible_store import CorruptibleStore
from replica.simulation.planted import planted_sessions
from replica.simulation.violation import Violation


class StateImage(msgspec.Struct, frozen=True):
    """An immutable snapshot of a state at a frontier."""

    frontier: Frontier
    store: CorruptibleStore


class Reply(msgspec.Struct, frozen=True):
    """The reply to an applied command: results for its sequence numbers, or the session that it opened."""

    session: int = 0
    first_sequence: int = 0
    count: int = 0
    results: bytes = b""
    nonce: bytes = b""
    opened: int = 0


class HostState(ABC):
    """The state store of one host, which outlives its processes. There is a subclass for each kind of ordering."""

    def __init__(self, controls: Controls | None) -> None:
        self._controls = controls or Controls()
        self._store = self._empty()
        self._trusted = True
        self._open(self._store)

    def _empty(self) -> CorruptibleStore:
        return CorruptibleStore(checked=self._controls.state_checked)

    # ----------------------------------------------------------------------------------------------------- lifecycle

    @abstractmethod
    def _open(self, store: CorruptibleStore) -> None:
        """Open the state machine on ``store``."""

    @abstractmethod
    def _prepare(self) -> None:
        """Flush the applied changes into the store's open transaction."""

    @property
    @abstractmethod
    def applied(self) -> Frontier:
        """The applied frontier."""

    def crash(self, draw: random.Random, *, power: bool) -> None:
        """Lose the uncommitted changes. A power cut also deletes random records and marks the state untrusted."""
        self._store.crash()
        if power:
            self._trusted = not self._controls.power_distrusts_state
            for table, rows in self._store.contents().items():
                if table != META:
                    self._store.delete_many(table, [key for key in rows if draw.random() < 0.2])
            self._store.commit()

    def flip(self, draw: random.Random) -> str:
        """Flip a bit in a committed record. Return its location, or an empty string if there is none."""
        return self._store.flip(draw)

    def scrub(self) -> None:
        """Verify every record. Raises `CorruptState`."""
        self._store.verify()

    def distrust(self) -> None:
        """Mark the state as damaged, so that the next start rebuilds it."""
        self._trusted = False

    def recover(self, manifest: SnapshotManifest | None, snapshots: Mapping[str, object]) -> bool:
        """Make the state usable at startup. Return True if it had to be rebuilt.

        A state behind the manifest is rebuilt too: the crash came between committing the manifest and loading its
        snapshot. A learner has no manifest yet, so its state is rebuilt empty.
        """
        if self._trusted:
            self._open(self._store)
            if manifest is None or covers(self.applied, manifest.frontier):
                return False
        self._trusted = True
        if manifest is not None and manifest.snapshot:
            image = snapshots.get(manifest.snapshot)
            if image is None:
                raise Violation(
                    "acknowledged implies durable", f"snapshot {manifest.snapshot} is in the manifest but missing"
                )
            assert isinstance(image, StateImage)
            self.load(image)
        else:
            self._store = self._empty()
            self._open(self._store)
        return True

    def load(self, image: StateImage) -> None:
        """Replace the state with a snapshot. The result survives a process crash."""
        self._store = image.store.copy()
        self._open(self._store)
        self._trusted = True

    def image(self, frontier: Frontier) -> StateImage:
        """Return a snapshot of the applied state, advanced to ``frontier`` if an epoch's seal lies there."""
        self._prepare()
        self._store.verify()
        copy = self._store.copy()
        if frontier != self.applied:
            self._advance(copy, frontier)
        if not self._controls.sessions_in_snapshots:
            self._strip(copy)
        return StateImage(frontier, copy)

    def _advance(self, store: CorruptibleStore, frontier: Frontier) -> None:
        """Advance ``store`` over the seal at ``frontier``. Raises `ValueError` if seals take no position."""
        raise ValueError(f"the state is at {self.applied}, not at {frontier}")

    @abstractmethod
    def _strip(self, store: CorruptibleStore) -> None:
        """Remove the sessions from a snapshot (a planted bug)."""

    def commit(self) -> None:
        """Commit the applied state, so that it survives a process crash."""
        self._prepare()
        self._store.commit()

    # ------------------------------------------------------------------------------------------------------ commands

    newest_session: int | None = None
    """The highest session id seen, if replicas issue the ids; None if sessions are registered through the log."""
    registers: Registers | None = None
    """The register semantics, for register protocols."""

    @abstractmethod
    def apply(self, delivery: Deliver) -> list[Reply]:
        """Apply a decided position and return the replies to clients."""

    def install(self, install: Install) -> bool:
        """Replace an object with a peer's export. Return False if the local object was already further ahead."""
        raise AssertionError("the protocol does not order by object")

    def export(self, name: str) -> tuple[int, bytes]:
        """Implement `replica.consensus.interface.Objects.export`."""
        raise AssertionError("the protocol does not order by object")

    def read(self, operations: bytes) -> bytes:
        """Evaluate read-only operations on the applied state and return the encoded results."""
        return finish(self.read_steps(operations))

    @abstractmethod
    def read_steps(self, operations: bytes) -> Steps[bytes]:
        """Run `read` in steps."""

    @property
    def flushed(self) -> bool:
        """Whether the state machine has no deferred work."""
        return True

    def flush(self) -> None:
        """Do one piece of the state machine's deferred work."""
        raise AssertionError("the state machine defers nothing")

    def footprint(self, operations: bytes) -> Footprint | None:
        """Return the footprint of reads, for protocols that need it."""
        return None

    def commands(self, batch: frames.Batch) -> list[Command]:
        """Convert a client's batch into the commands to propose."""
        return [
            Command(
                pack_payload(batch.acknowledged, batch.operations), batch.session, batch.first_sequence, batch.count
            )
        ]

    # ------------------------------------------------------------------------------------------------------ payloads

    @staticmethod
    def opening(nonce: bytes) -> bytes:
        """Return the payload of a command that opens a session."""
        return pack_payload(0, encode_operations([OpenSession(nonce)]))

    @staticmethod
    def nonce(payload: bytes) -> bytes:
        """Return the nonce of a payload that opens a session; empty for any other payload."""
        operation = unpack(payload).operations[0]
        return operation.nonce if isinstance(operation, OpenSession) else b""


class TotalOrderState(HostState):
    """State for protocols with a total order."""

    machine: StateMachine

    def __init__(
        self,
        *,
        sessions_max: int = SESSIONS_MAX,
        raised_limits: SessionLimits = RAISED_LIMITS,
        controls: Controls | None = None,
        step_records: int = STEP_RECORDS,
    ) -> None:
        self._sessions_max = sessions_max
        self._raised_limits = raised_limits
        self._step_records = step_records
        super().__init__(controls)

    def _open(self, store: CorruptibleStore) -> None:
        self.machine = self._build(store)
        self.machine.history.meter.step_records = self._step_records

    def _build(self, store: CorruptibleStore) -> StateMachine:
        machine = StateMachine(store, sessions_max=self._sessions_max, raised_limits=self._raised_limits)
        sessions = planted_sessions(self._controls)
        if sessions is not None:
            machine.sessions = sessions(store, sessions_max=self._sessions_max, raised_limits=self._raised_limits)
        return machine

    def _prepare(self) -> None:
        self.machine.prepare()

    def _advance(self, store: CorruptibleStore, frontier: Frontier) -> None:
        assert isinstance(frontier, int)
        twin = self._build(store)
        twin.advance(frontier)
        twin.commit()

    def _strip(self, store: CorruptibleStore) -> None:
        store.delete_many(SESSIONS, [key for key, _ in store.scan(SESSIONS, b"", b"")])

    def commit(self) -> None:
        self.machine.commit()

    @property
    def applied(self) -> int:
        """The last position applied."""
        return self.machine.applied

    @property
    def revision(self) -> int:
        """The store's revision."""
        return self.machine.revision

    def apply(self, delivery: Deliver) -> list[Reply]:
        return _replies(self.machine.apply(delivery.position, delivery.commands))

    def apply_steps(self, delivery: Deliver, replies: list[Reply]) -> Iterator[int]:
        """Run `apply` in steps, appending to ``replies`` as the position's commands complete."""
        meter = self.machine.history.meter
        meter.take()  # discard the cost of reads and checks
        outcomes: list[Outcome] = []
        for cost in self.machine.apply_steps(delivery.position, delivery.commands, outcomes):
            replies += _replies(outcomes)
            outcomes.clear()
            yield cost
        replies += _replies(outcomes)

    @property
    def flushed(self) -> bool:
        return self.machine.deferred_done

    def flush(self) -> None:
        self.machine.run_deferred()

    def read_steps(self, operations: bytes) -> Steps[bytes]:
        return encode_results((yield from self.machine.query_steps(validate_reads(operations, operations[0] & 0x0F))))

    def digest(self) -> Digest:
        """Return the state's digest."""
        return self.machine.digest()


class ObjectState(HostState):
    """State for protocols that order commands per object."""

    machine: ObjectMachine

    def __init__(
        self,
        abilities: SupportedOperations,
        *,
        sessions_max: int,
        controls: Controls | None = None,
        shared_puts_max: int = 1,
    ) -> None:
        self.abilities = abilities
        self._sessions_max = sessions_max
        self._shared_puts_max = shared_puts_max
        super().__init__(controls)

    def _open(self, store: CorruptibleStore) -> None:
        self.machine = ObjectMachine(store, abilities=self.abilities, sessions_max=self._sessions_max)

    def _prepare(self) -> None:
        self.machine.prepare()

    def _strip(self, store: CorruptibleStore) -> None:
        for key, data in list(store.scan(KEYS, b"", b"")):
            record = decode_record(data)
            record.sessions.clear()
            store.put(KEYS, key, encode_record(record))

    @property
    def applied(self) -> dict[str, int]:
        """The frontier of each object."""
        return self.machine.applied

    @property
    def newest_session(self) -> int:  # type: ignore[override]
        return self.machine.newest_session

    def apply(self, delivery: Deliver) -> list[Reply]:
        outcomes = self.machine.apply(delivery.object, delivery.position, delivery.commands)
        return [
            Reply(outcome.session, outcome.sequence, outcome.count, outcome.encoded())
            for outcome in outcomes
            if outcome.session
        ]

    def install(self, install: Install) -> bool:
        return self.machine.install(install.object, install.position, install.image)

    def export(self, name: str) -> tuple[int, bytes]:
        return self.machine.export(name)

    def read_steps(self, operations: bytes) -> Steps[bytes]:
        return encode_results((yield from self.machine.query_steps(validate_reads(operations, operations[0] & 0x0F))))

    def footprint(self, operations: bytes) -> Footprint | None:
        return Footprint(*footprint(validate_reads(operations, operations[0] & 0x0F)))

    def commands(self, batch: frames.Batch) -> list[Command]:
        return _split_by_key(batch, self._shared_puts_max)


class RegisterState(HostState):
    """State for register protocols. The protocol stores the records, so this holds only their semantics."""

    newest_session = 0

    def __init__(self, abilities: SupportedOperations, *, sessions_max: int, controls: Controls | None = None) -> None:
        self.abilities = abilities
        self.registers = AtomicRegisters(sessions_max=sessions_max) if abilities.compare_and_set else PlainRegisters()
        super().__init__(controls)

    def _open(self, store: CorruptibleStore) -> None:
        pass

    def _prepare(self) -> None:
        pass

    def _strip(self, store: CorruptibleStore) -> None:
        pass

    @property
    def applied(self) -> dict[str, int]:
        """Always empty: register protocols deliver nothing."""
        return {}

    def apply(self, delivery: Deliver) -> list[Reply]:
        raise AssertionError("a register protocol answers by itself")

    def read_steps(self, operations: bytes) -> Steps[bytes]:
        raise AssertionError("registers are read through the protocol")

    def commands(self, batch: frames.Batch) -> list[Command]:
        return _split_by_key(batch)


def _replies(outcomes: list[Outcome]) -> list[Reply]:
    replies: list[Reply] = []
    for outcome in outcomes:
        replies.extend(Reply(nonce=opened.nonce, opened=opened.session) for opened in outcome.opened)
        if outcome.session:
            replies.append(Reply(outcome.session, outcome.sequence, outcome.count, outcome.encoded()))
    return replies


def _split_by_key(batch: frames.Batch, shared_puts_max: int = 1) -> list[Command]:
    """Split a batch into one command per sequence of consecutive operations on the same key."""
    parts = split_batch(
        validate_batch(batch.operations, batch.count),
        batch.operations,
        acknowledged=batch.acknowledged,
        operations_max=BATCH_OPERATIONS_MAX,
        shared_puts_max=shared_puts_max,
    )
    return [
        Command(part.payload, batch.session, batch.first_sequence + part.offset, part.count, Footprint(*part.touched))
        for part in parts
    ]


def create_state(
    capabilities: Capabilities,
    *,
    sessions_max: int,
    controls: Controls,
    step_records: int = STEP_RECORDS,
    raised_limits: SessionLimits = RAISED_LIMITS,
) -> HostState:
    """Create the state for a protocol with these capabilities."""
    abilities = abilities_of(capabilities)
    if capabilities.registers:
        return RegisterState(abilities, sessions_max=sessions_max, controls=controls)
    if capabilities.total_order:
        return TotalOrderState(
            sessions_max=sessions_max, raised_limits=raised_limits, controls=controls, step_records=step_records
        )
    return ObjectState(
        abilities, sessions_max=sessions_max, controls=controls, shared_puts_max=capabilities.shared_puts_max
    )


def abilities_of(capabilities: Capabilities) -> SupportedOperations:
    """Return the operations that the store supports under a protocol with these capabilities."""
    return SupportedOperations(
        total_order=capabilities.total_order,
        transactions=capabilities.transactions,
        compare_and_set=capabilities.compare_and_set,
    )
