"""Which key was written at which revision: the table ``changes``, and what has not been handed to it yet.

The history lies by key. Watches and compaction need it by revision, the order in which etcd stores it; this is that
index.

Changes are collected into a batch, closed batches wait, and then go to the store. They are told alike from all three
places. Revisions ascend; those of a batch have no gap.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterator
from itertools import repeat
from typing import Final

import msgspec

from .layout import CHANGES, Changes, decode_changes, pack_revision
from .store import Store

_encode: Final = msgspec.msgpack.Encoder().encode


class ChangeLog:
    """The changes of one history."""

    def __init__(self, store: Store, revision: int) -> None:
        """The store holds those up to ``revision``."""
        self._store = store
        self._stored = revision
        """Changes up to here are in the store."""
        self._batched = revision
        """Changes up to here are in closed batches, or in the store."""
        self._batches: list[tuple[bytes, bytes]] = []
        self.keys: list[bytes] = []
        """Of the batch that is being collected."""
        self._first = 0

    def add(self, first: int, keys: Collection[bytes]) -> None:
        """The keys were written one after the other, from revision ``first`` on."""
        if not self.keys:
            self._first = first
        self.keys += keys

    def add_shared(self, revision: int, keys: Collection[bytes]) -> None:
        """The keys were written at one revision."""
        self.close_batch()
        self._batches.append((pack_revision(revision), _encode(Changes(list(keys), shared=True))))
        self._batched = revision

    def close_batch(self) -> None:
        """What comes next begins another."""
        if self.keys:
            self._batches.append((pack_revision(self._first), _encode(Changes(self.keys))))
            self._batched = self._first + len(self.keys) - 1
            self.keys.clear()

    def store_closed(self) -> None:
        """Hand the closed batches to the store."""
        if self._batches:
            self._store.put_many(CHANGES, self._batches, append=True)
            self._batches.clear()
            self._stored = self._batched

    def flush(self) -> None:
        """Hand everything to the store."""
        self.close_batch()
        self.store_closed()

    def after(self, revision: int) -> Iterator[tuple[int, bytes]]:
        """(revision, key) of every write after ``revision``, in order. The store is asked only for what it holds."""
        for first, batch in self._in_store(revision) if revision < self._stored else self._in_memory(revision):
            if not batch.shared:
                known = max(0, revision + 1 - first)
                yield from enumerate(batch.keys[known:], first + known)
            elif first > revision:
                yield from zip(repeat(first), batch.keys)

    def _in_store(self, after: int) -> Iterator[tuple[int, Changes]]:
        self.flush()
        start = self._store.seek_before(CHANGES, pack_revision(after + 2))
        for record in self._store.scan(CHANGES, start[0] if start is not None else b"", b""):
            yield decode_changes(*record)

    def _in_memory(self, after: int) -> Iterator[tuple[int, Changes]]:
        if after < self._batched:
            start = bisect_left(self._batches, (pack_revision(after + 2),))
            for record in self._batches[max(0, start - 1) :]:
                yield decode_changes(*record)
        if self.keys:
            yield self._first, Changes(self.keys)
