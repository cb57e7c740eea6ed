"""An etcd snapshot file as the source of a migration."""

from __future__ import annotations

import hashlib
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from replica.gateways.etcd import bolt, database
from replica.kv.auth.records import AuthRecords, User
from replica.kv.operations import KeyValue

from .accounts import to_role
from .model import Accounts, MigrationError, from_etcd
from .staging import MISREAD, Stage, temporary_database

DIGEST_BYTES: Final = 32
SECTOR_BYTES: Final = 512
"""The size of a database is a multiple of this. A snapshot has its SHA-256 after the database."""

READ_BYTES: Final = 1 << 20

FIRST_REVISION: Final = 1
"""The revision of an etcd that was never written."""


class Snapshot:
    """A file from ``etcdctl snapshot save``, or the ``member/snap/db`` of a stopped etcd."""

    def __init__(self, path: Path, *, skip_hash_check: bool = False) -> None:
        """Open the file and check its checksum and structure. Raises `MigrationError`.

        ``skip_hash_check`` accepts a snapshot whose SHA-256 is missing, never one whose SHA-256 is wrong.
        """
        self._path = path
        self._revision = 0
        with self._translate_errors():
            self._file = path.open("rb")
            try:
                self._reader = bolt.Reader(self._file)
                self.checksummed = self._check_digest()
                """False if the file has no SHA-256, so that damage inside a value goes unnoticed."""
                if not self.checksummed and self._reader.is_export and path.name != "db" and not skip_hash_check:
                    raise bolt.CorruptFile(
                        "it is truncated: the SHA-256 at its end is missing "
                        "(for a copy of etcd's member/snap/db, which has none, use --skip-hash-check)"
                    )
                self._reader.check()
                if not {database.KEYS, database.META} <= set(self._reader.buckets()):
                    raise bolt.CorruptFile("it is a bbolt database, but not etcd's")
            except BaseException:
                self._file.close()
                raise

    async def close(self) -> None:
        """Close the file."""
        self._file.close()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except bolt.CorruptFile as error:
            raise MigrationError(f"{self._path}: {error}; nothing was changed, take another snapshot") from None
        except OSError as error:
            raise MigrationError(f"{self._path}: {error.strerror or error}; nothing was changed") from None

    def _check_digest(self) -> bool:
        """Check the SHA-256 at the end of the file; False if there is none."""
        size = self._file.seek(0, os.SEEK_END)
        if size % SECTOR_BYTES == 0:
            return False
        if size % SECTOR_BYTES != DIGEST_BYTES:
            raise bolt.CorruptFile(f"it is truncated or padded: no snapshot has {size} bytes")
        digest = hashlib.sha256()
        self._file.seek(0)
        for left in range(size - DIGEST_BYTES, 0, -READ_BYTES):
            digest.update(self._file.read(min(left, READ_BYTES)))
        if self._file.read() != digest.digest():
            raise bolt.CorruptFile("it is damaged: its SHA-256 does not match")
        return True

    async def load(self, stage: Stage, revision: int = 0) -> None:
        """Replay the history in the file up to its end, whatever ``revision`` is."""
        with self._translate_errors():
            last = max(FIRST_REVISION, database.compacted_revision(self._reader))
            for record in database.records_of(self._reader):
                last = max(last, record.revision)
                if record.deleted:
                    stage.delete(record.item.key)
                else:
                    stage.put(from_etcd(record.item))
            stage.revision = self._revision = last
            stage.leases = {lease.ID: lease.TTL for lease in database.leases_of(self._reader)}

    async def verify(self, stage: Stage) -> None:
        """Derive the live keys again without decoding a revision or a tombstone marker, and compare."""
        with self._translate_errors(), closing(temporary_database()) as newest:
            newest.execute("CREATE TABLE newest (key BLOB PRIMARY KEY, record BLOB)")
            records = ((database.decode_value(data).key, data) for _, data in self._reader.items(database.KEYS))
            newest.executemany("INSERT OR REPLACE INTO newest VALUES (?, ?)", records)

            async def live() -> AsyncIterator[KeyValue]:
                for (data,) in newest.execute("SELECT record FROM newest ORDER BY key"):
                    item = database.decode_value(data)
                    if item.version:  # the record of a deletion has none
                        yield from_etcd(item)

            await stage.compare(live(), MISREAD)

    async def accounts(self) -> Accounts:
        """Return the users and roles in the file."""
        with self._translate_errors():
            users, roles, enabled = database.accounts_of(self._reader)
        records = AuthRecords(
            enabled=enabled,
            users=tuple(User(name, roles=tuple(user.roles)) for name, user in users.items()),
            roles=tuple(to_role(name, role.keyPermission) for name, role in roles.items()),
        )
        return Accounts.of(records, tuple(name for name, user in users.items() if not user.password))

    async def is_protected(self) -> bool:
        """Return True if authentication was enabled. A file does not say whether clients needed certificates."""
        return (await self.accounts()).records.enabled

    async def current_revision(self) -> int:
        """Return the revision of the file."""
        return self._revision
