"""Writes exported pages as a backup, and describes the result."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, TypeAlias

import msgspec

from replica.kv.auth.records import AuthRecords
from replica.kv.auth.state import read_auth
from replica.kv.memory import MemoryStore
from replica.kv.operations import KeyValue
from replica.storage.snapshots.backup import BackupFooter, BackupHeader, write_pages
from replica.text.plurals import counted

if TYPE_CHECKING:  # the state machines are slow to import
    from replica.kv.export import Entry

Destination: TypeAlias = Path | BinaryIO


class BackupSummary(msgspec.Struct, frozen=True):
    """The header and footer of a complete backup."""

    header: BackupHeader
    footer: BackupFooter
    source: str = ""
    """Names the running replica that can send the changes since this backup; empty if none can."""


class BackupBase(msgspec.Struct, frozen=True):
    """An earlier backup, whose unchanged keys a replica need not send again."""

    source: str
    revision: int
    items: Callable[[], Iterable[KeyValue]]


def describe_lag(header: BackupHeader) -> str:
    """Return the warning for a backup that is `BackupHeader.behind`."""
    return f"the backup is possibly behind, and may lack acknowledged writes: {header.behind}"


def warnings_of(header: BackupHeader) -> list[str]:
    """Return what a backup may lack."""
    warnings = []
    if header.behind:
        warnings.append(describe_lag(header))
    if header.keys_only:
        warnings.append(f"the backup holds no users, roles, quotas or retention policy: {header.keys_only}")
    return warnings


def requires_login(header: BackupHeader) -> bool:
    """Return True if a store that is restored from the backup has authentication enabled."""
    return _auth_of(header).enabled


def describe_rights(header: BackupHeader) -> str:
    """Say which users and roles a restore brings back."""
    auth = _auth_of(header)
    if not (auth.users or auth.roles or auth.tokens or auth.revoked):
        return "the backup has no users or roles; token files and certificates are not part of it"
    return (
        f"rights are as of the backup, {header.created}: "
        f"{counted(len(auth.users), 'user')}, {counted(len(auth.roles), 'role')} and "
        f"{counted(len(auth.tokens), 'token')}; repeat any revocation or password change made since"
    )


def _auth_of(header: BackupHeader) -> AuthRecords:
    store = MemoryStore()
    for record in header.records:
        store.put(*record)
    return read_auth(store)


def write_entries(destination: Destination, header: BackupHeader, pages: Iterable[list[Entry]]) -> BackupSummary:
    """Write a backup of the entries that are not tombstones. Raises `BackupError`."""
    live = ([item for item, _ in page if item.version] for page in pages)
    return BackupSummary(header, write_pages(destination, header, live))
