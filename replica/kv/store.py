"""The storage interface of the state machines: ordered tables of bytes with one open write transaction.

`replica.storage` implements it on LMDB, and `replica.kv.memory` in memory. Reads see uncommitted writes. The writes
between two commits survive a restart together or not at all.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol, runtime_checkable

from .steps import CostMeter


class Reader(Protocol):
    """Read access to named, ordered tables of bytes. A missing table is empty."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None."""

    def seek(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the first item at or after ``key``."""

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
        """For each start, the first item at or after it whose key differs from it only in the last ``suffix_bytes``.

        All keys that share the rest of a start must have its length. Unlike `seek`, it never walks over deleted items
        of other keys. It stops early, after at least one result, when the values reach
        `replica.kv.chunks.READ_CHUNK_BYTES` or many deleted items were skipped: the list may be shorter than
        ``starts``.
        """

    def seek_before(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the last item before ``key``; an empty key means the last of the table."""

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over ``[first, last)`` (empty ``last``: to the end). The table must not be written meanwhile."""

    def count(self, table: str) -> int:
        """Return the number of items in the table."""


@runtime_checkable
class MeteredStore(Protocol):
    """A store whose reads may do work that their results do not show, such as skipping deleted rows."""

    def charge_to(self, meter: CostMeter) -> None:
        """Add the cost of that work to ``meter`` from now on."""


class Store(Reader, Protocol):
    """Read and write access to the tables. Not thread-safe.

    The state machines use keys of any length; `replica.kv.long_keys` provides those on LMDB, which ends at 511 bytes.
    """

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Insert or replace."""

    def put_many(self, table: str, items: list[tuple[bytes, bytes]], *, append: bool = False) -> None:
        """Insert or replace several; ``append`` promises ascending keys after the last one of the table."""

    def delete(self, table: str, key: bytes) -> bool:
        """Remove the key; return True if it was there."""

    def delete_many(self, table: str, keys: Iterable[bytes]) -> None:
        """Remove several; absent ones are ignored."""

    def clear(self) -> None:
        """Remove everything, as part of the open transaction."""

    def commit(self) -> None:
        """Commit the open transaction, so that it survives the process, and begin the next."""
