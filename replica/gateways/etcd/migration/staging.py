"""The staging area of a migration: one revision of the source in a temporary file."""

from __future__ import annotations

import hashlib
import sqlite3
from collections.abc import AsyncIterator, Iterable, Iterator
from itertools import starmap
from typing import Final, Protocol

import msgspec

from replica.kv.operations import KeyValue

from .model import Accounts, Problems

_INSERT: Final = (
    "REPLACE INTO keys (key, value, create_revision, mod_revision, version, lease) VALUES (?, ?, ?, ?, ?, ?)"
)
_SELECT: Final = "SELECT key, value, create_revision, mod_revision, version, lease FROM keys "
_FIELDS: Final = ("value", "create_revision", "mod_revision", "version", "lease")


def temporary_database() -> sqlite3.Connection:
    """Open a database in an unnamed file of ``TMPDIR``, which disappears with the process."""
    database = sqlite3.connect("")
    database.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -32768")
    return database


class Stage:
    """Keys on disk, readable by name and by revision, and leases in memory. Methods raise `sqlite3.Error`."""

    def __init__(self) -> None:
        self._database = temporary_database()
        self._database.execute(
            "CREATE TABLE keys (key BLOB PRIMARY KEY, create_revision, mod_revision, version, lease, value BLOB)"
        )
        self._database.execute("CREATE TABLE copied (key BLOB PRIMARY KEY)")
        self.revision = 0
        self.leases: dict[int, int] = {}
        """Time to live in seconds, by id."""

    def close(self) -> None:
        """Delete the file."""
        self._database.close()

    def put(self, item: KeyValue) -> None:
        """Add or replace a key."""
        self._database.execute(_INSERT, msgspec.structs.astuple(item))

    def delete(self, key: bytes) -> None:
        """Remove a key if it is there."""
        self._database.execute("DELETE FROM keys WHERE key = ?", (key,))

    def count(self) -> int:
        """Return the number of keys."""
        count: int = self._database.execute("SELECT count(*) FROM keys").fetchone()[0]
        return count

    def get(self, key: bytes) -> KeyValue | None:
        """Return the key, or None."""
        return next(self._select("WHERE key = ?", key), None)

    def by_key(self, skip: int = 0) -> Iterator[KeyValue]:
        """Yield the keys in ascending order, skipping the first ``skip``."""
        return self._select("ORDER BY key LIMIT -1 OFFSET ?", skip)

    def mark_copied(self, key: bytes) -> None:
        """Record that the target has a key already."""
        self._database.execute("INSERT INTO copied VALUES (?)", (key,))

    def uncopied(self) -> Iterator[KeyValue]:
        """Yield the keys that are not marked as copied, in the order of their last writes."""
        self._database.execute("CREATE INDEX IF NOT EXISTS by_revision ON keys (mod_revision, key)")
        return self._select("WHERE key NOT IN copied ORDER BY mod_revision, key")

    def keys_per_lease(self) -> dict[int, int]:
        """Return the number of keys of each lease that has any."""
        return dict(self._database.execute("SELECT lease, count(*) FROM keys WHERE lease != 0 GROUP BY lease"))

    def fingerprint(self) -> bytes:
        """Return the SHA-256 of the revision and all keys. It identifies the source when a migration resumes."""
        digest = hashlib.sha256(b"%d" % self.revision)
        for item in self.by_key():
            digest.update(msgspec.msgpack.encode(item))
        return digest.digest()

    async def compare(self, others: AsyncIterator[KeyValue], summary: str, *, revisions: bool = True) -> int:
        """Compare with ``others``, which ascend by key, and return their number. Raises `MigrationError`."""
        problems = Problems()
        fields = _FIELDS if revisions else ("value", "lease")
        staged = self.by_key()
        expected = next(staged, None)
        count = 0
        async for found in others:
            count += 1
            while expected is not None and expected.key < found.key:
                problems.add_key(expected.key, "is missing")
                expected = next(staged, None)
            if expected is None or expected.key != found.key:
                problems.add_key(found.key, "is unexpected")
                continue
            if wrong := [name for name in fields if getattr(expected, name) != getattr(found, name)]:
                problems.add_key(found.key, f"differs in {', '.join(wrong)}")
            expected = next(staged, None)
        while expected is not None:
            problems.add_key(expected.key, "is missing")
            expected = next(staged, None)
        problems.raise_any(summary)
        return count

    def _select(self, clause: str, *parameters: object) -> Iterator[KeyValue]:
        return starmap(KeyValue, self._database.execute(_SELECT + clause, parameters))


class Source(Protocol):
    """The source of a migration. Methods raise `MigrationError`."""

    async def load(self, stage: Stage, revision: int = 0) -> None:
        """Fill ``stage``. A source with a history reads at ``revision``, or for 0 at its current one."""

    async def verify(self, stage: Stage) -> None:
        """Compare the staged keys with the source, by a route that `load` does not use."""

    async def is_protected(self) -> bool:
        """Return True if anonymous clients cannot read it."""

    async def accounts(self) -> Accounts:
        """Return the source's users and roles."""

    async def current_revision(self) -> int:
        """Return the current revision, which is above the staged one if it was written since."""


MISREAD: Final = "nothing was changed, because a second reading of the source differs from the first"


def batches(items: Iterable[KeyValue], keys_max: int, bytes_max: int) -> Iterator[list[KeyValue]]:
    """Cut ``items`` into batches. An item above ``bytes_max`` forms a batch of its own."""
    batch: list[KeyValue] = []
    size = 0
    for item in items:
        cost = len(item.key) + len(item.value)
        if batch and (len(batch) == keys_max or size + cost > bytes_max):
            yield batch
            batch, size = [], 0
        batch.append(item)
        size += cost
    if batch:
        yield batch
