"""Evaluates one operation against keys that each have their own revision.

As in `replica.kv.evaluation`, an operation reads through and writes into a *draft*, which is applied when the operation
completes. Each written key takes its own next revision.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from operator import attrgetter
from typing import Final, Protocol

from replica.kv.branches import compare
from replica.kv.evaluation import ITEM_BYTES, OperationChecks, OperationFailed, add_to
from replica.kv.operations import (
    KEYED_RANGE_RECORDS_MAX,
    RANGE_TOO_WIDE,
    SYSTEM_PREFIX,
    Add,
    Added,
    AnyOperation,
    AnyResult,
    Condition,
    Delete,
    Deleted,
    Failed,
    Failure,
    Get,
    Got,
    KeyValue,
    Put,
    Range,
    Ranged,
    ReasonCode,
    Simple,
    Transacted,
    Transaction,
    Unchanged,
    Written,
)

from .record import KeyRecord

UNSUPPORTED: Final = "the operation is not possible without one revision for all keys; nothing was changed"


class Keys(Protocol):
    """The keys that operations work on."""

    def find(self, key: bytes) -> KeyRecord | None:
        """Return the key's record for reading, or None if the key was never written."""

    def change(self, key: bytes) -> KeyRecord:
        """Return the key's record for writing, creating it if necessary."""

    def interval(self, first: bytes, last: bytes, *, reverse: bool, system: bool) -> Iterator[KeyValue | None]:
        """Iterate over a range, yielding None for each deleted key and, unless ``system``, each reserved one."""


class Evaluation(OperationChecks):
    """The evaluation of one operation."""

    __slots__ = ("_draft", "_keys", "_limited", "examined")

    def __init__(self, keys: Keys, *, system: bool) -> None:
        super().__init__(system=system)
        self._keys = keys
        self._draft: dict[bytes, KeyValue | None] = {}
        self._limited = False
        self.examined = 0
        """The number of keys that ranges have scanned."""

    def run(self, operation: AnyOperation) -> AnyResult:
        """Evaluate and apply the operation. A failure is returned as a `Failed` result."""
        # A transaction's ranges are checked before it is proposed (`too_wide`): an older release would apply it.
        self._limited = isinstance(operation, Range)
        try:
            if isinstance(operation, Transaction):
                result: AnyResult = self._transaction(operation)
            else:
                result = self._simple(operation)
        except OperationFailed as failure:
            return Failed(0, failure.code, failure.message, failure.detail)
        for key, item in self._draft.items():
            record = self._keys.change(key)
            record.item = item
            record.revision += 1
        return result

    def too_wide(self, operations: Iterable[AnyOperation]) -> bool:
        """Return True if the operations' ranges would scan too many keys together. Changes nothing."""
        self._limited = True
        try:
            for operation in operations:
                if isinstance(operation, Range):
                    self._range(operation)
        except OperationFailed as failure:
            return (failure.code, failure.detail) == (Failure.INVALID, ReasonCode.RANGE_TOO_WIDE)
        return False

    # ---------------------------------------------------------------------------------------------------- operations

    def _simple(self, operation: AnyOperation) -> AnyResult:
        match operation:
            case Put():
                return self._put(operation)
            case Get():
                return self._get(operation)
            case Range():
                return self._range(operation)
            case Delete():
                return self._delete(operation)
            case Add():
                return self._add(operation)
            case _:
                raise OperationFailed(Failure.UNSUPPORTED, UNSUPPORTED)

    def _put(self, operation: Put) -> Written:
        self._check_writable(operation.key)
        before = self._current(operation.key)
        self._check_revision(before, operation.if_revision)
        previous = self._charge(before) if operation.previous else None
        return Written(self._write(operation.key, operation.value, before), previous)

    def _get(self, operation: Get) -> Got:
        if operation.revision:
            raise OperationFailed(Failure.UNSUPPORTED, UNSUPPORTED)
        return Got(self._revision(operation.key), self._charge(self._current(operation.key)))

    def _range(self, operation: Range) -> Ranged:
        if operation.revision:
            raise OperationFailed(Failure.UNSUPPORTED, UNSUPPORTED)
        system = self._system or operation.first.startswith(SYSTEM_PREFIX)
        found = self._interval(operation, system)
        if operation.count_only:
            return Ranged(0, (), sum(1 for _ in found))
        items: list[KeyValue] = []
        more = False
        for each in found:
            item = each
            if operation.keys_only:
                item = KeyValue(item.key, b"", item.create_revision, item.mod_revision, item.version, item.lease)
            size = len(item.key) + len(item.value) + ITEM_BYTES
            if size > self._budget or (operation.limit and len(items) == operation.limit):
                more = True
                break
            self._budget -= size
            items.append(item)
        return Ranged(0, tuple(items), len(items), more)

    def _delete(self, operation: Delete) -> Deleted:
        self._check_writable(operation.key)
        before = self._current(operation.key)
        self._check_revision(before, operation.if_revision)
        if before is None:
            return Deleted(self._revision(operation.key))
        previous = self._charge(before) if operation.previous else None
        self._draft[operation.key] = None
        return Deleted(self._revision(operation.key), 1, () if previous is None else (previous,))

    def _add(self, operation: Add) -> Added:
        self._check_writable(operation.key)
        before = self._current(operation.key)
        value = add_to(before, operation.delta)
        return Added(self._write(operation.key, b"%d" % value, before), value)

    def _transaction(self, operation: Transaction) -> Transacted:
        succeeded = all(map(self._holds, operation.conditions))
        branch: tuple[Simple, ...] = operation.then if succeeded else operation.otherwise
        results: list[AnyResult] = []
        for index, simple in enumerate(branch):
            try:
                results.append(self._simple(simple))
            except OperationFailed as failure:
                raise failure.in_branch(index, succeeded=succeeded) from None
        return Transacted(0, succeeded, tuple(results))

    # ------------------------------------------------------------------------------------------------------- helpers

    def _holds(self, condition: Condition) -> bool:
        if isinstance(condition, Unchanged):
            raise OperationFailed(Failure.UNSUPPORTED, UNSUPPORTED)
        return compare(condition, self._current(condition.key))

    def _revision(self, key: bytes) -> int:
        """Return the key's revision, counting the draft."""
        record = self._keys.find(key)
        return (0 if record is None else record.revision) + (key in self._draft)

    def _current(self, key: bytes) -> KeyValue | None:
        if key in self._draft:
            return self._draft[key]
        record = self._keys.find(key)
        return None if record is None else record.item

    def _write(self, key: bytes, value: bytes, before: KeyValue | None) -> int:
        record = self._keys.find(key)
        revision = 1 if record is None else record.revision + 1
        if before is None:
            self._draft[key] = KeyValue(key, value, revision, revision, 1)
        else:
            self._draft[key] = KeyValue(key, value, before.create_revision, revision, before.version + 1)
        return revision

    def _interval(self, operation: Range, system: bool) -> Iterator[KeyValue]:
        """Iterate over the stored range, overlaid with the draft."""
        first, last, reverse = operation.first, operation.last, operation.reverse
        stored = self._examine(self._keys.interval(first, last, reverse=reverse, system=system))
        if not self._draft:
            return stored
        drafted = [
            item
            for key, item in sorted(self._draft.items(), reverse=reverse)
            if item is not None
            and first <= key
            and (not last or key < last)
            and (system or not key.startswith(SYSTEM_PREFIX))
        ]
        untouched = (item for item in stored if item.key not in self._draft)
        return merge(untouched, drafted, key=attrgetter("key"), reverse=reverse)

    def _examine(self, items: Iterator[KeyValue | None]) -> Iterator[KeyValue]:
        for item in items:
            self.examined += 1
            if self._limited and self.examined > KEYED_RANGE_RECORDS_MAX:
                raise OperationFailed(Failure.INVALID, RANGE_TOO_WIDE, ReasonCode.RANGE_TOO_WIDE)
            if item is not None:
                yield item
