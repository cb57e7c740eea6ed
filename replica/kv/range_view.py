"""The view that a `Range` operation reads: a key range at one revision, overlaid with its transaction's own writes."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import islice
from operator import attrgetter
from types import MappingProxyType
from typing import Final

from . import ranges
from .history import Draft, History
from .operations import KeyValue, Range
from .steps import SCANNED_KEYS_PER_COST, STEP_RECORDS, Steps

_NO_DRAFT: Final[Mapping[bytes, KeyValue | None]] = MappingProxyType({})

_key_of: Final = attrgetter("key")


class RangeView:
    """The interval of one operation at one revision. It can be counted, and then read once by `items` or `keys`."""

    def __init__(
        self,
        history: History,
        operation: Range,
        revision: int,
        *,
        system: bool,
        draft: Draft = _NO_DRAFT,
        created: Collection[bytes] = (),
    ) -> None:
        """``created`` are the keys of ``draft`` that the history does not hold."""
        self.revision = revision
        self._history = history
        self._operation = operation
        self._system = system
        self._draft = draft
        self._created = created
        self._scan = ranges.Scan(
            history, operation.first, operation.last, revision, reverse=operation.reverse, system=system
        )
        self._begun = False
        self._written: list[KeyValue] = []
        """The draft's puts that have not been returned yet, in the order of reading."""
        self._removed = 0
        """The draft's keys in the interval, less those that it created."""
        self._changed: list[bytes] | None = None
        """With ``changed_since`` and few writes since: the keys that are left to read, in the order of reading."""

    def _begin(self) -> Steps[None]:
        self._begun = True
        operation, system = self._operation, self._system
        first, last = operation.first, operation.last
        drafted = iter(self._draft.items())
        while some := list(islice(drafted, STEP_RECORDS * SCANNED_KEYS_PER_COST // 4)):
            inside = [item for key, item in some if ranges.holds(first, last, key, system=system)]
            self._removed += len(inside)
            self._written += filter(None, inside)
            yield 4 * len(some) // SCANNED_KEYS_PER_COST
        self._removed -= sum(ranges.holds(first, last, key, system=system) for key in self._created)
        self._written.sort(key=_key_of, reverse=operation.reverse)
        if operation.changed_since:
            keys = yield from ranges.changed_keys(self._history, first, last, operation.changed_since, self.revision)
            if keys is not None:
                visible = [key for key in keys if ranges.holds(first, last, key, system=system)]
                self._changed = sorted(visible, reverse=operation.reverse)

    def count(self) -> Steps[int]:
        """Return the number of keys. With ``changed_since`` this reads the view."""
        operation = self._operation
        if operation.changed_since:
            total = 0
            while items := (yield from self.items()):
                total += len(items)
            return total
        if self._draft:
            yield from self._begin()
        stored = ranges.count(self._history, operation.first, operation.last, self.revision, system=self._system)
        return (yield from stored) - self._removed + len(self._written)

    def items(self, wanted: int = 0) -> Steps[list[KeyValue]]:
        """Return some of the next items, about ``wanted`` unless that is 0. The list is empty only at the end."""
        since, draft = self._operation.changed_since, self._draft
        if not (draft or since):
            return (yield from self._scan.items(wanted))
        if not self._begun:
            yield from self._begin()
        while stored := (yield from self._stored()):
            items = [item for item in stored if item.mod_revision > since and item.key not in draft]
            items += self._written_up_to(stored[-1].key)
            if items:
                return sorted(items, key=_key_of, reverse=self._operation.reverse)
        return self._written_up_to(b"")

    def keys(self) -> Steps[list[bytes]]:
        """Like `items`, for keys alone, at the present revision and in ascending order."""
        if not self._begun:
            yield from self._begin()
        while stored := (yield from self._scan.keys()):
            keys = [key for key in stored if key not in self._draft]
            keys += map(_key_of, self._written_up_to(stored[-1]))
            if keys:
                return sorted(keys)
        return list(map(_key_of, self._written_up_to(b"")))

    def _stored(self) -> Steps[list[KeyValue]]:
        if self._changed is None:
            return (yield from self._scan.items())
        items: list[KeyValue] = []
        while self._changed and not items:
            found = self._history.at_many(self._changed[:STEP_RECORDS], self.revision)
            del self._changed[: len(found)]
            items += filter(None, found)
            yield self._history.meter.take()
        return items

    def _written_up_to(self, key: bytes) -> list[KeyValue]:
        """Take the draft's puts up to and including ``key``, or all of them for an empty key."""
        reverse = self._operation.reverse
        taken = [item for item in self._written if not key or item.key == key or (item.key > key) == reverse]
        del self._written[: len(taken)]
        return taken
