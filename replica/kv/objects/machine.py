"""The replicated state machine for protocols that order commands per object, such as EPaxos and WPaxos.

A delivery names an object and a position in it. Deliveries may arrive in any order that the protocol's dependencies
allow; the protocol guarantees only that conflicting commands have the same order on every replica. A key's record
depends only on the commands that may write it and on their relative order. So two states that have applied the same set
of positions are equal, which `digest` verifies.

The applied positions of each object are stored in the same commit as the data, and duplicate deliveries are skipped.

An object that represents a key (`replica.consensus.interface.object_of`) can migrate between replicas: `export` returns
its record with its sessions, and `install` replaces an older one. A long key's object is named by a digest, so the
table ``names`` maps it back to the key, and its export includes the key.

The state does not depend on how commands are split into calls, when `commit` is called, or how often the process
restarts. Uncommitted commands are delivered again after a crash.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from heapq import merge
from operator import itemgetter
from typing import Final, NamedTuple, Protocol, cast

import msgspec

from replica.kv.batches import unpack_all
from replica.kv.execution import CROWDED
from replica.kv.features import BASE_KEY_BYTES_MAX
from replica.kv.layout import META, CorruptState
from replica.kv.leases import Leases
from replica.kv.machine import DIGEST_BYTES, DIGEST_KEYS_PER_PAUSE, AppliedCommand, digest_hex, hash_term
from replica.kv.operations import (
    RESULT_BYTES_MAX,
    SESSION_WINDOW,
    SYSTEM_PREFIX,
    AnyOperation,
    AnyResult,
    Failed,
    Failure,
    KeyValue,
    Put,
    ReadOperation,
    Written,
    prefix_end,
)
from replica.kv.outcomes import Outcome
from replica.kv.steps import COST_BYTES, Steps, finish
from replica.kv.store import Reader, Store

from .evaluation import Evaluation
from .execution import execute
from .positions import Positions
from .record import SESSIONS_PER_KEY_MAX, KeyRecord, Overwrite, decode_record, encode_record
from .supported_operations import SupportedOperations

FORMAT: Final = 1
"""Version of the layout of the state."""

KEYS: Final = "keys"
"""The table of records, by key."""

OBJECTS: Final = "objects"
"""The table of applied positions, by object name."""

NAMES: Final = "names"
"""The table of long keys, by the names of their objects."""

PENDING_RECORDS_MAX: Final = 2048
"""With more changed keys or objects, `run_deferred` writes them."""

CACHED_BYTES_MAX: Final = 32 << 20
"""Above this size, the record cache is flushed and cleared."""

RECORD_BYTES: Final = 200
"""The estimated overhead of a cached record."""


_META_KEY: Final = b"objects"

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)

_UNUSED_RESULT: Final = Written(0)
"""A placeholder for a result that no local client waits for."""


class Delivery(Protocol):
    """The part of `replica.consensus.interface.Deliver` that this state machine uses."""

    @property
    def object(self) -> str: ...

    @property
    def position(self) -> int: ...

    @property
    def commands(self) -> Sequence[AppliedCommand]: ...


class _Delivery(NamedTuple):
    object: str
    position: int
    commands: Sequence[AppliedCommand]


class ObjectDigest(msgspec.Struct, frozen=True, array_like=True):
    """A hash of the state, equal on all replicas that have applied the same positions."""

    applied: dict[str, int]
    progress: int
    """The number of applied positions over all objects."""
    standing: str
    """A hexadecimal hash of the applied positions. Two digests are comparable only if it is equal."""
    keys: int
    digest: str
    """Hexadecimal, over the records of all keys."""


class _Meta(msgspec.Struct, array_like=True):
    format: int
    newest_session: int


_encode = msgspec.msgpack.Encoder().encode
_meta: Final = msgspec.msgpack.Decoder(_Meta)
_keyed_image: Final = msgspec.msgpack.Decoder(tuple[bytes, bytes])
_positions: Final = msgspec.msgpack.Decoder(Positions)


class ObjectMachine:
    """The state of one replica whose protocol orders by object. Not thread-safe.

    ``abilities`` and ``sessions_max`` must be the same on all replicas.
    """

    revision: Final = 0
    """There is no store-wide revision."""
    compacted: Final = 0
    sessions: Final = ()
    """There is no session table: sessions are stored with the keys."""

    def __init__(
        self,
        store: Store,
        *,
        abilities: SupportedOperations | None = None,
        sessions_max: int = SESSIONS_PER_KEY_MAX,
        object_of: Callable[[bytes], str] = lambda key: key.decode("latin-1"),
    ) -> None:
        """Load the state from the store. ``object_of`` names a key's object. Raises `CorruptState`."""
        self._object_of = object_of
        self.store = store
        self.abilities = abilities or SupportedOperations(total_order=False)
        self._sessions_max = sessions_max
        self.reload()

    def reload(self) -> None:
        """Reload the state after a snapshot has replaced the store's contents. Raises `CorruptState`."""
        self._records: dict[bytes, KeyRecord] = {}
        self._changed: dict[bytes, None] = {}
        self._overwrites: dict[bytes, Overwrite] = {}
        """Coalesced puts that are not yet applied to their keys' records."""
        self._cached_bytes = 0
        self._objects: dict[str, Positions] = {}
        self._advanced: dict[str, None] = {}
        self.leases = Leases(self.store)
        """Always empty."""
        self.progress = 0
        """The number of applied positions over all objects."""
        self.newest_session = 0
        """The highest session ID seen in a command or a failure; new IDs must exceed it. Local, not replicated."""
        data = self.store.get(META, _META_KEY)
        try:
            if data is not None:
                meta = _meta.decode(data)
                if meta.format != FORMAT:
                    raise ValueError(f"the layout is version {meta.format}, this program reads {FORMAT}")
                self.newest_session = meta.newest_session
        except ValueError as error:
            raise CorruptState(META, _META_KEY, str(error)) from None
        for key, data in self.store.scan(OBJECTS, b"", b""):
            try:
                self._objects[key.decode()] = _positions.decode(data)
            except ValueError as error:
                raise CorruptState(OBJECTS, key, str(error)) from None
        self.progress = sum(map(_size, self._objects.values()))

    # ------------------------------------------------------------------------------------------------------ positions

    @property
    def applied(self) -> dict[str, int]:
        """The frontier of every object that has one."""
        return {name: positions.frontier for name, positions in self._objects.items() if positions.frontier}

    @property
    def positions(self) -> Mapping[str, Positions]:
        """All applied positions, by object. Read-only."""
        return self._objects

    def holds(self, name: str, position: int) -> bool:
        """Return True if the object's position has been applied."""
        positions = self._objects.get(name)
        return positions is not None and positions.holds(position)

    def covers(self, frontier: Mapping[str, int]) -> bool:
        """Return True if everything up to ``frontier`` has been applied."""
        objects = self._objects
        for name, position in frontier.items():
            positions = objects.get(name)
            if position > (0 if positions is None else positions.frontier):
                return False
        return True

    def _positions_of(self, name: str) -> Positions:
        positions = self._objects.get(name)
        if positions is None:
            if not name:
                raise ValueError("a delivery by object names its object")
            positions = self._objects[name] = Positions(above=[])
        self._advanced[name] = None
        return positions

    # ------------------------------------------------------------------------------------------------------- applying

    def apply(self, name: str, position: int, commands: Sequence[AppliedCommand]) -> list[Outcome]:
        """Apply the commands decided at ``position`` of the object ``name``; an outcome for each.

        There are none if the position was applied before. Raises `ValueError` for a position below 1.
        """
        return self.execute(self.admit([_Delivery(name, position, commands)]))

    def admit(self, deliveries: Iterable[Delivery]) -> list[AppliedCommand]:
        """Mark the positions as applied, and return the commands of the new ones. Pass those to `execute` next."""
        objects, advanced = self._objects, self._advanced
        commands: list[AppliedCommand] = []
        fresh = 0
        for delivery in deliveries:
            name, position = delivery.object, delivery.position
            positions = objects.get(name)
            if positions is not None and position == positions.frontier + 1 and not positions.above:
                positions.frontier = position
                advanced[name] = None
            elif position < 1:
                raise ValueError(f"position {position} of object {name!r}: positions count from 1")
            elif positions is not None and positions.holds(position):
                continue
            else:
                self._positions_of(name).add(position)
            commands += delivery.commands
            fresh += 1
        self.progress += fresh
        return commands

    def execute(self, commands: Sequence[AppliedCommand], asking: Container[int] | None = None) -> list[Outcome]:
        """Execute admitted commands. Return outcomes for the sessions in ``asking`` (None: all) and for session 0.

        This loop limits the throughput of every per-object protocol, so new plain puts are handled inline. It produces
        the same records as `execution.execute`, which handles a command from its first other operation on.
        """
        overwrite_of = self._overwrites.get
        outcomes: list[Outcome] = []
        for command, payload in zip(commands, unpack_all([command.payload for command in commands]), strict=True):
            session, sequence, count = command.session, command.sequence, command.count
            if session > self.newest_session:  # noqa: PLR1730 - a call would cost more
                self.newest_session = session
            wanted = asking is None or session in asking or not session
            results: list[AnyResult] = []
            acknowledged, operations = payload.acknowledged, payload.operations
            plain = session and len(operations) == count and 0 < sequence - acknowledged <= SESSION_WINDOW + 1 - count
            for put in operations if plain else ():
                if type(put) is not Put or put.if_revision is not None or put.previous or put.lease:
                    break
                last = overwrite_of(put.key)
                if last is not None and last.sequence <= acknowledged and last.session == session:
                    last.sequence, last.acknowledged, last.value = sequence, acknowledged, put.value
                    last.revision = revision = last.revision + 1
                elif not (revision := self._put(put, session, sequence, acknowledged)):
                    break
                results.append(Written(revision) if wanted else _UNUSED_RESULT)
                sequence += 1
            if len(results) != count or not plain:
                results = self._execute_rest(command, results)
            if wanted:
                outcomes.append(Outcome(session=session, sequence=command.sequence, count=count, answers=results))
            if self._cached_bytes > CACHED_BYTES_MAX:
                self._flush()
        return outcomes

    def _put(self, put: Put, session: int, sequence: int, acknowledged: int) -> int:
        """Apply a plain put and return the key's new revision. Return 0 if it may be a retry or must fail."""
        key = put.key
        if key < _SYSTEM_END and key.startswith(SYSTEM_PREFIX):
            return 0
        record = self.change(key)
        sessions = record.sessions
        window = sessions.get(session)
        if window is None:
            if not record.admits(session):
                return 0
            window = record.enter(session, self._sessions_max)
        elif len(sessions) > 1:
            sessions[session] = sessions.pop(session)
        revision = record.revision + 1
        batches = window.batches
        if (
            len(batches) == 1
            and (last := batches[0]).revision
            and window.acknowledged < acknowledged
            and last.first + last.count <= acknowledged + 1
        ):
            # The client has acknowledged the session's earlier writes to this key, so this put replaces their entry.
            if last.revision + last.count == revision:
                self._overwrites[key] = Overwrite(session, sequence, acknowledged, revision, put.value)
            window.acknowledged = acknowledged
            last.first, last.count, last.revision = sequence, 1, revision
        else:
            window.acknowledge(acknowledged)
            if not window.is_fresh(sequence, 1):
                return 0
            window.record_puts(sequence, 1, revision)
        before = record.item
        if before is None:
            record.item = KeyValue(key, put.value, revision, revision, 1)
        else:
            record.item = KeyValue(key, put.value, before.create_revision, revision, before.version + 1)
        record.revision = revision
        return revision

    def _execute_rest(self, command: AppliedCommand, done: list[AnyResult]) -> list[AnyResult]:
        results = execute(self, command, self.abilities, sessions_max=self._sessions_max, done=done).results()
        for result in results:
            if isinstance(result, Failed) and result.code == Failure.SESSION_UNKNOWN:
                self.newest_session = max(self.newest_session, result.detail)
        return results

    def export(self, name: str) -> tuple[int, bytes]:
        """Return the applied position and the image of a key's object, or ``(0, b"")`` for an unknown object.

        Raises `ValueError` if the applied positions have a gap, because no single position describes that state.
        """
        positions = self._objects.get(name)
        if positions is None:
            return 0, b""
        if positions.above:
            raise ValueError(f"object {name!r} was applied beyond a gap at {positions.frontier + 1}")
        is_long = len(name) > BASE_KEY_BYTES_MAX
        key = self.store.get(NAMES, name.encode()) if is_long else name.encode("latin-1")
        record = None if key is None else self.find(key)
        if record is None:
            return positions.frontier, b""
        return positions.frontier, _encode((key, encode_record(record))) if is_long else encode_record(record)

    def install(self, name: str, position: int, image: bytes) -> bool:
        """Replace the record of a key's object with ``image``. Return False if it is already at or past ``position``.

        Raises `ValueError` for an image that cannot be read.
        """
        positions = self._objects.get(name)
        if positions is not None and positions.frontier >= position:
            return False
        if image:
            # An empty image says that the key was never written, so there is nothing older here either.
            key, data = (
                _keyed_image.decode(image) if len(name) > BASE_KEY_BYTES_MAX else (name.encode("latin-1"), image)
            )
            record = decode_record(data)
            self._forget(key)
            self._create(key, record)
            self._changed[key] = None
        reached = self._positions_of(name)
        before = _size(reached)
        reached.raise_to(position)
        self.progress += _size(reached) - before
        return True

    def commit(self) -> None:
        """Atomically commit everything applied so far, so that it survives the process."""
        self.prepare()
        self.store.commit()

    @property
    def gc_pending(self) -> bool:
        """Always False: old versions are not kept."""
        return False

    @property
    def deferred_done(self) -> bool:
        """Whether the unwritten changes are few enough to leave to the next commit."""
        return len(self._changed) <= PENDING_RECORDS_MAX and len(self._advanced) <= PENDING_RECORDS_MAX

    def run_deferred(self) -> None:
        """Write what has changed to the open transaction, so that a checkpoint never has much to do."""
        self.prepare()

    def prepare(self) -> None:
        """Bring the store's open transaction up to what was applied, without ending it."""
        self._flush()
        if self._advanced:
            written = [(name.encode(), _encode(self._objects[name])) for name in sorted(self._advanced)]
            self.store.put_many(OBJECTS, written)
            self._advanced.clear()
        self.store.put(META, _META_KEY, _encode(_Meta(FORMAT, self.newest_session)))

    # ----------------------------------------------------------------------------------------------------------- keys

    def find(self, key: bytes) -> KeyRecord | None:
        """Return the key's record for reading, or None if the key was never written. Raises `CorruptState`."""
        record = self._records.get(key)
        if record is not None:
            if (overwrite := self._overwrites.get(key)) is not None:
                overwrite.enter(record)
            return record
        data = self.store.get(KEYS, key)
        if data is None:
            return None
        record = _read(key, data)
        self._remember(key, record)
        return record

    def change(self, key: bytes) -> KeyRecord:
        """Return the key's record for writing, creating it if necessary. Raises `CorruptState`."""
        record = self._records.get(key)
        if record is not None and key in self._changed:
            if (overwrite := self._overwrites.pop(key, None)) is not None:
                overwrite.enter(record)
            return record
        if record is None and (record := self.find(key)) is None:
            record = KeyRecord(sessions={})
            self._create(key, record)
        self._changed[key] = None
        self._cached_bytes += 0 if record.item is None else len(record.item.value)
        return record

    def interval(self, first: bytes, last: bytes, *, reverse: bool, system: bool) -> Iterator[KeyValue | None]:
        """See `replica.kv.objects.evaluation.Keys.interval`."""
        changed = [key for key in self._changed if first <= key and (not last or key < last)]
        changed.sort(reverse=reverse)
        stored = (
            (key, _read(key, data))
            for key, data in self.store.scan(KEYS, first, last, reverse=reverse)
            if key not in self._changed
        )
        held = ((key, record) for key in changed if (record := self.find(key)) is not None)
        for key, record in merge(stored, held, key=itemgetter(0), reverse=reverse):
            yield record.item if system or not key.startswith(SYSTEM_PREFIX) else None

    def records(self) -> Iterator[tuple[bytes, KeyRecord]]:
        """Iterate over the records of all keys, including deleted ones. Raises `CorruptState`."""
        self._flush()
        for key, data in self.store.scan(KEYS, b"", b""):
            yield key, _read(key, data)

    def _create(self, key: bytes, record: KeyRecord) -> None:
        if len(key) > BASE_KEY_BYTES_MAX:
            self.store.put(NAMES, self._object_of(key).encode(), key)
        self._remember(key, record)

    def _remember(self, key: bytes, record: KeyRecord) -> None:
        self._records[key] = record
        self._cached_bytes += RECORD_BYTES + len(key) + (0 if record.item is None else len(record.item.value))

    def _forget(self, key: bytes) -> None:
        self._records.pop(key, None)
        self._overwrites.pop(key, None)

    def _flush(self) -> None:
        """Write the changed records to the store, and clear the cache if it is too large."""
        for key, overwrite in self._overwrites.items():
            overwrite.enter(self._records[key])
        self._overwrites.clear()
        if self._changed:
            written = [(key, encode_record(self._records[key])) for key in sorted(self._changed)]
            self.store.put_many(KEYS, written)
            self._changed.clear()
        if self._cached_bytes > CACHED_BYTES_MAX:
            self._records.clear()
            self._cached_bytes = 0

    # -------------------------------------------------------------------------------------------------------- reading

    def query_steps(self, operations: Sequence[ReadOperation]) -> Steps[list[AnyResult]]:
        """Run `query` with one step per read: without revisions, a read that paused would not be atomic."""
        results: list[AnyResult] = []
        budget = RESULT_BYTES_MAX
        for operation in operations:
            if budget <= 0:
                results.append(Failed(0, Failure.CROWDED, CROWDED))
                continue
            evaluation = Evaluation(self, system=False)
            results.append(evaluation.run(operation))
            budget -= evaluation.spent
            yield 1 + evaluation.examined // 2 + evaluation.spent // COST_BYTES
        return results

    def query(self, operations: Sequence[ReadOperation]) -> list[AnyResult]:
        """Answer reads from the applied state; nothing changes. Bounded as `StateMachine.query` is."""
        return finish(self.query_steps(operations))

    def too_wide(self, operations: Sequence[AnyOperation]) -> bool:
        """See `replica.kv.objects.evaluation.Evaluation.too_wide`."""
        return Evaluation(self, system=False).too_wide(operations)

    def digest(self, *, between: Callable[[], None] | None = None) -> ObjectDigest:
        """Return the digest of the applied state, by scanning all keys.

        ``between`` is called every `DIGEST_KEYS_PER_PAUSE` keys, and may raise to abort.
        """
        self._flush()
        total = 0
        keys = 0
        for key, data in self.store.scan(KEYS, b"", b""):
            total += hash_term(_encode((key, data)))
            keys += 1
            if between is not None and keys % DIGEST_KEYS_PER_PAUSE == 0:
                between()

        standing = blake2b(_encode(sorted(self._objects.items())), digest_size=DIGEST_BYTES).hexdigest()
        return ObjectDigest(self.applied, self.progress, standing, keys, digest_hex(total))


def _size(positions: Positions) -> int:
    return positions.frontier + sum(last - first + 1 for first, last in positions.above)


def _read(key: bytes, data: bytes) -> KeyRecord:
    try:
        return decode_record(data)
    except ValueError as error:
        raise CorruptState(KEYS, key, str(error)) from None


def object_digest_of(reader: Reader, *, between: Callable[[], None] | None = None) -> ObjectDigest:
    """Return `ObjectMachine.digest` of the committed state in ``reader``. Raises `CorruptState`."""
    # Neither loading nor the digest writes, so a reader is enough.
    return ObjectMachine(cast("Store", reader)).digest(between=between)
