"""Register semantics for ABD and CASPaxos: applies a command to one key's record.

Both classes implement `replica.consensus.interface.Registers`.

- `AtomicRegisters` compute each record from the one that it replaces (CASPaxos). The record is a
  `replica.kv.objects.record.KeyRecord`, with revision and sessions, so all single-key operations work.
- `PlainRegisters` overwrite blindly (ABD). The record is the value, or nothing for a deleted key. Revisions and
  versions in results are 0. A deletion reports whether it found a value, and concurrent deletions may all report so.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

import msgspec

from replica.kv.batches import MalformedOperation, encode_results, unpack
from replica.kv.execution import CROWDED, MALFORMED
from replica.kv.leases import Leases
from replica.kv.machine import AppliedCommand
from replica.kv.memory import MemoryStore
from replica.kv.operations import (
    RESULT_BYTES_MAX,
    SYSTEM_PREFIX,
    AnyOperation,
    AnyResult,
    Delete,
    Deleted,
    Failed,
    Failure,
    Get,
    Got,
    KeyValue,
    Put,
    Written,
)
from replica.kv.plain_puts import lone_put_in
from replica.kv.steps import Steps

from .execution import execute
from .record import SESSIONS_PER_KEY_MAX, KeyRecord, decode_record, encode_record
from .supported_operations import SupportedOperations

_encode = msgspec.msgpack.Encoder().encode


class _Value(msgspec.Struct, frozen=True, array_like=True):
    value: bytes | None


_values: Final = msgspec.msgpack.Decoder(_Value)

_WRITTEN: Final = encode_results([Written(0)])


class Registers(Protocol):
    """Pure functions of a record and a command that touches one key."""

    def transition(self, record: bytes | None, command: AppliedCommand) -> tuple[bytes, bytes]:
        """Return the record after the command (empty if there is nothing to write) and the encoded results."""

    def read(self, record: bytes | None, command: AppliedCommand) -> bytes:
        """Return the encoded results of a read-only command."""


class PlainRegisters:
    """Read/write registers, without conditional operations."""

    def __init__(self) -> None:
        self._abilities = SupportedOperations(total_order=False, transactions=False, compare_and_set=False)

    def transition(self, record: bytes | None, command: AppliedCommand) -> tuple[bytes, bytes]:
        """See `Registers.transition`; for a command that only writes, ``record`` makes no difference."""
        if command.count == 1 and (plain := lone_put_in(command.payload)) is not None:
            return _encode(_Value(plain)), _WRITTEN
        value = None if record is None else _values.decode(record).value
        results, value = self._run(command, value)
        written = any(
            isinstance(result, Written) or (isinstance(result, Deleted) and result.count > 0) for result in results
        )
        return _encode(_Value(value)) if written else b"", encode_results(results)

    def read(self, record: bytes | None, command: AppliedCommand) -> bytes:
        """See `Registers.read`."""
        value = None if record is None else _values.decode(record).value
        return encode_results(self._run(command, value)[0])

    def item_of(self, key: bytes, record: bytes) -> KeyValue | None:
        """Return a record's item for a backup, as if it was written once; None if the key is deleted."""
        value = _values.decode(record).value
        return None if value is None else KeyValue(key, value, 1, 1, 1)

    def record_of(self, item: KeyValue) -> bytes:
        """Return the record of a restored item."""
        return _encode(_Value(item.value))

    def _run(self, command: AppliedCommand, value: bytes | None) -> tuple[list[AnyResult], bytes | None]:
        operations = _operations(command)
        if operations is None:
            return [Failed(0, Failure.INVALID, MALFORMED)] * command.count, value
        results: list[AnyResult] = []
        budget = RESULT_BYTES_MAX
        for operation in operations:
            result, value = self._one(operation, value, budget)
            if isinstance(result, Got) and result.item is not None:
                budget -= len(result.item.value)
            results.append(result)
        return results, value

    def _one(self, operation: AnyOperation, value: bytes | None, budget: int) -> tuple[AnyResult, bytes | None]:
        if (reason := self._abilities.refusal(operation)) is not None:
            return Failed(0, Failure.UNSUPPORTED, f"{reason}; nothing was changed"), value
        match operation:
            case Get(key=key):
                if budget <= 0:
                    return Failed(0, Failure.CROWDED, CROWDED), value
                return Got(0, None if value is None else KeyValue(key, value, 0, 0, 0)), value
            case Put(key=key) | Delete(key=key) if key.startswith(SYSTEM_PREFIX):
                return Failed(0, Failure.INVALID, "the key belongs to the system; nothing was changed"), value
            case Put(value=written):
                return Written(0), written
            case Delete():
                return Deleted(0, int(value is not None)), None
            case _:
                raise AssertionError(f"{type(operation).__name__} was not refused")


class AtomicRegisters:
    """Read-modify-write registers."""

    def __init__(self, *, sessions_max: int = SESSIONS_PER_KEY_MAX) -> None:
        self._abilities = SupportedOperations(total_order=False, transactions=False)
        self._sessions_max = sessions_max

    def transition(self, record: bytes | None, command: AppliedCommand) -> tuple[bytes, bytes]:
        """See `Registers.transition`."""
        keys = _OneKey(record)
        outcome = execute(keys, command, self._abilities, sessions_max=self._sessions_max)
        return encode_record(keys.record), outcome.encoded()

    def read(self, record: bytes | None, command: AppliedCommand) -> bytes:
        """See `Registers.read`."""
        return execute(_OneKey(record), command, self._abilities, sessions_max=self._sessions_max).encoded()

    def item_of(self, _key: bytes, record: bytes) -> KeyValue | None:
        """Return a record's item; None if the key is deleted."""
        return decode_record(record).item

    def record_of(self, item: KeyValue) -> bytes:
        """Return the record of a restored item."""
        return encode_record(KeyRecord(item, item.mod_revision))


class RegisterMachine:
    """A no-op state machine for register protocols, whose log records are the state."""

    applied: Final[dict[str, int]] = {}
    revision: Final = 0
    compacted: Final = 0
    sessions: Final = ()
    gc_pending: Final = False
    newest_session: Final = 0

    def __init__(self) -> None:
        self.leases = Leases(MemoryStore())
        """Always empty."""

    deferred_done: Final = True

    def run_deferred(self) -> None:
        """Do nothing."""

    def commit(self) -> None:
        """Do nothing."""

    def query_steps(self, operations: Sequence[AnyOperation]) -> Steps[list[AnyResult]]:
        """Run `query` as a single step."""
        yield 1
        return self.query(operations)

    def query(self, operations: Sequence[AnyOperation]) -> list[AnyResult]:
        """Fail every read: registers are read through the protocol."""
        message = "registers are read through the protocol, since a replica's own record may be an old one"
        return [Failed(0, Failure.UNSUPPORTED, message) for _ in operations]


class _OneKey:
    """Presents one record as `Keys`, for a command that touches a single key."""

    def __init__(self, record: bytes | None) -> None:
        self.record = KeyRecord(sessions={}) if record is None else decode_record(record)

    def find(self, key: bytes) -> KeyRecord | None:
        return self.record

    def change(self, key: bytes) -> KeyRecord:
        return self.record

    def interval(self, first: bytes, last: bytes, *, reverse: bool, system: bool) -> Iterator[KeyValue]:
        raise AssertionError("a register has no intervals")


def _operations(command: AppliedCommand) -> list[AnyOperation] | None:
    try:
        operations = unpack(command.payload).operations
    except MalformedOperation:
        return None
    return operations if len(operations) == command.count else None
