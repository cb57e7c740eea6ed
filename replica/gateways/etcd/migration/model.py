"""Types shared by the sources and targets of a migration."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

import msgspec

from replica.kv.auth.records import AuthRecords
from replica.kv.operations import KeyValue
from replica.wire.etcd import kv_pb2

LISTED_MAX: Final = 100
"""Problems that an error lists; the others are counted."""

KEY_SHOWN_BYTES: Final = 200

Progress: TypeAlias = Callable[[int, int], None]
"""Receives the number of keys written and the total."""


class MigrationError(Exception):
    """A migration failed. The message says why, and what state the target is in."""


class Accounts(NamedTuple):
    """A source's users and roles."""

    users: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()
    problem: str = ""
    """Why they could not be listed."""
    records: AuthRecords = AuthRecords()
    passwordless: tuple[str, ...] = ()
    """The users that are known to have no password."""

    @classmethod
    def of(cls, records: AuthRecords, passwordless: tuple[str, ...] = ()) -> Accounts:
        """Return the accounts in auth records."""
        users, roles = tuple(user.name for user in records.users), tuple(role.name for role in records.roles)
        return cls(users, roles, "", records, passwordless)


class MigrationCounts(NamedTuple):
    """Counts of a finished migration."""

    keys: int
    leases: int
    counted: int
    """Keys that were read back from the target and found equal."""


class Report(msgspec.Struct, kw_only=True):
    """The outcome of a migration."""

    keys: int
    leases: int
    source_revision: int
    accounts: Accounts
    counted: int = 0
    """Keys that were read back from the target and found equal."""
    resumed: int = 0
    """Keys that an earlier attempt had written."""
    revision: int = 0
    """The target's revision at the end."""
    warnings: list[str] = []
    accounts_copied: bool = False
    """The target has the users and roles, or would have them after a dry run."""
    passwords_to_set: tuple[str, ...] = ()
    """The copied users that may have had a password, and have none here."""
    missed_writes: bool = False
    """The source was written after the revision that was copied."""

    def note_source_revision(self, current: int) -> bool:
        """Warn if the source has moved past the revision that was copied; True if it has not."""
        if current > self.source_revision:
            self.missed_writes = True
            self.warnings.append(
                f"the source was written during the migration: revisions {self.source_revision + 1} to {current} were "
                f"not copied. For a complete copy, stop its clients and migrate into an empty target again"
            )
        return current <= self.source_revision


class Problems:
    """Collects findings, so that one error lists them together."""

    def __init__(self) -> None:
        self._listed: list[str] = []
        self._count = 0

    def add(self, problem: str) -> None:
        """Record a finding."""
        self._count += 1
        if self._count <= LISTED_MAX:
            self._listed.append(problem)

    def add_key(self, key: bytes, problem: str) -> None:
        """Record a finding about a key."""
        self.add(f"key {key[:KEY_SHOWN_BYTES]!r}{'...' if len(key) > KEY_SHOWN_BYTES else ''} {problem}")

    def raise_any(self, summary: str) -> None:
        """Raise `MigrationError` if anything was found."""
        if self._count:
            more = [f"and {self._count - LISTED_MAX} more"] if self._count > LISTED_MAX else []
            raise MigrationError("\n  ".join([f"{summary}:", *self._listed, *more]))


def from_etcd(item: kv_pb2.KeyValue) -> KeyValue:
    """Convert etcd's message; the revisions stay as they are."""
    return KeyValue(item.key, item.value, item.create_revision, item.mod_revision, item.version, item.lease)
