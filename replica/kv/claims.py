"""Claims: a reference count on the key of a lock's contender, so that a late clean-up cannot take a lock away.

In etcd's recipe, a contender's key is named after its lease. A call puts that key if it is absent, and otherwise adopts
it. A call that fails should delete the key, but not if a retry has adopted it meanwhile. Adopting writes nothing, so
no revision of the key shows it. The state machine therefore counts, from feature level 8 on:

- A transaction whose ``then`` begins with a put with a lease *claims* that key, whichever branch it takes.
- `ReleaseClaim` gives up one claim, and deletes the key with the last.

Only a call of etcd's lock or election service that fails releases its claim. So a key stays for as long as any call
waits on it or has succeeded with it, also one of a library that knows nothing of claims, such as Go's
``concurrency.Mutex``. A key that no claim has created may have users that were never counted. It has no count, and
`ReleaseClaim` leaves it alone.

The count is the value of the key's row in the table ``leased``, so it ends when the key leaves its lease.
"""

from __future__ import annotations

from .layout import LEASED, pack_revision
from .operations import KeyValue
from .store import Store


class Claims:
    """The claims on the keys that have a lease."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def add(self, item: KeyValue, *, created: bool) -> None:
        """Count a claim. ``created``: its transaction has created the key."""
        if created:
            self._write(item, 1)
        elif count := self._read(item):
            self._write(item, count + 1)

    def release(self, item: KeyValue) -> bool:
        """Give up a claim. Return True if it was the last, after which the caller deletes the key."""
        count = self._read(item)
        if count > 1:
            self._write(item, count - 1)
        return count == 1

    def _read(self, item: KeyValue) -> int:
        return int.from_bytes(self._store.get(LEASED, pack_revision(item.lease) + item.key) or b"", "big")

    def _write(self, item: KeyValue, count: int) -> None:
        self._store.put(LEASED, pack_revision(item.lease) + item.key, pack_revision(count))
