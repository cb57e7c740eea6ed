"""Restores one replica's data directory from a backup.

The hosts of a cluster do this independently, yet must arrive at the same new identity. It is therefore derived from
what they share: the backup and the members. Replicas that were given different ones refuse each other like any two
clusters. The revision gap depends on each host's clock, so the first leader proposes its own.
"""

from __future__ import annotations

import datetime as dt
import hashlib
import os
import uuid
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final, Protocol, runtime_checkable

import msgspec

from replica.client.port import PortOptions, StreamLost, open_port
from replica.consensus.interface import ConfigurationError, validate_configuration
from replica.consensus.registry import find_protocol
from replica.files.unfinished import is_unfinished
from replica.node.config import NodeConfig
from replica.node.errors import NodeFailure
from replica.node.seeding import BackupFile, Seed
from replica.node.startup import format_seeded
from replica.storage.data_directory import creating, is_formatted, read_identity, restored_name, staging_path
from replica.storage.disk.files import make_directory, remove_tree, sync_directory
from replica.storage.errors import StorageError
from replica.storage.inspection import inspect_directory, shared_lock
from replica.storage.quorum_loss import default_revision_gap
from replica.storage.snapshots.backup import BackupError

from .summary import BackupSummary

COMMAND: Final = "synod restore"


class Restored(msgspec.Struct, frozen=True):
    """The result of a restore."""

    config: NodeConfig
    """The replica's configuration, with the new cluster identity."""
    backup: BackupSummary
    previous: Path | None
    """Where the replaced data directory was moved."""


@runtime_checkable
class _OnDemandPort(Protocol):
    """A client transport that starts its own replica, as that of ``local:`` does."""

    def stopped(self) -> AbstractContextManager[None]:
        """Stop the replica, and keep clients from starting it."""


def restore_replica(
    file: Path,
    config: NodeConfig,
    *,
    label: str = "",
    replace: bool = False,
    revision_gap: int | None = None,
    exclusive: Callable[[], AbstractContextManager[None]] = nullcontext,
    command: str = COMMAND,
) -> Restored:
    """Create the data directory of ``config`` from the backup ``file``. Raises `BackupError`.

    ``label`` determines the new identity in place of the members' addresses. With ``replace``, an existing data
    directory is moved aside. ``exclusive`` is entered for writing, after the backup was verified. If the restore
    is interrupted, the directory is refused with the advice to repeat ``command``.
    """
    data = Path(config.data).resolve()
    try:
        if is_formatted(data) and not replace:
            raise BackupError(f"{data}: holds a store already; --replace moves it aside")
        if config.member(config.replica) is None:
            raise BackupError(f"members: must list all members of the new cluster, including replica {config.replica}")
        spec = find_protocol(config.protocol.name)
        validate_configuration(spec, config.initial_configuration())
        backup = BackupFile(file)
        footer = backup.verify()
        cluster = _derive_identity(backup, config, label)
        _require_unused_identity(data, cluster)
        config = msgspec.structs.replace(config, cluster=cluster, data=str(data), bootstrap=True, join=False)
        gap = default_revision_gap(backup.revision, backup.header.created) if revision_gap is None else revision_gap
        seed = Seed(backup, cluster, spec, gap, propose_gap=len(config.members) > 1)
        with exclusive():
            previous = _write(config, seed, command, replace=replace)
    except (StorageError, StreamLost, NodeFailure, ConfigurationError, OSError) as error:
        raise BackupError(f"{error}; nothing was restored") from None
    return Restored(config, BackupSummary(backup.header, footer), previous)


def restore_embedded(
    file: Path, url: str, *, replace: bool = False, revision_gap: int | None = None, command: str = COMMAND
) -> Restored:
    """Restore the store ``local:``, ``local:DIRECTORY`` or ``file:PATH``. Raises `BackupError`, `InvalidArgument`."""
    from replica.node.embedded import embedded_config  # it imports a whole replica, which no other restore needs

    port = open_port(url, PortOptions())
    data = Path(port.endpoints[0].partition(":")[2])
    restore = partial(restore_replica, file, replace=replace, revision_gap=revision_gap, command=command)
    if isinstance(port, _OnDemandPort):
        return restore(embedded_config(str(data / "data")), exclusive=port.stopped)
    if not url.startswith("file:"):
        raise BackupError(f"{url}: a cluster is restored on each of its hosts, with --config; nothing was restored")
    return restore(embedded_config(str(data)))


def _derive_identity(backup: BackupFile, config: NodeConfig, label: str) -> str:
    if len(config.members) == 1:
        return restored_name(config.cluster, uuid.uuid4().hex)
    members = sorted((member.replica, label or member.peer) for member in config.members)
    inputs = msgspec.msgpack.encode((backup.header, backup.verify().digest, members))
    return restored_name(config.cluster, hashlib.sha256(inputs).hexdigest())


def _require_unused_identity(data: Path, cluster: str) -> None:
    """Refuse to replace a replica that has run under the new identity: its clients would not notice the lost writes."""
    try:
        if not is_formatted(data) or read_identity(data).cluster != cluster:
            return
    except StorageError:  # damage is a reason to restore
        return
    log = inspect_directory(data).log
    if log.incarnation or log.problem:
        raise BackupError(
            f"{data}: has run since it was restored from this backup, and its clients would not notice a second "
            "restore; nothing was restored. Restore every member with the same new --label"
        )


def _write(config: NodeConfig, seed: Seed, command: str, *, replace: bool) -> Path | None:
    """Format the data directory, and return where its predecessor is now."""
    data = Path(config.data)
    created = [path for path in (data, *data.parents) if not path.exists()]
    owner = (created[-1].parent if created else data).stat()
    staged = staging_path(data)
    if not (replace and is_formatted(data)):
        if created:
            # A repeat takes the owner from the directory. One that was moved aside has passed its owner to ``staged``.
            owner = staged.stat() if is_unfinished(staged) else owner
            make_directory(data)
            _give_to(owner, created[-1])
        with creating(data, command):
            format_seeded(config, seed)
            _give_to(owner, created[-1] if created else data)
            if is_unfinished(staged):  # an interrupted restore has moved the predecessor aside already
                remove_tree(staged)
        return None
    if data.is_mount():
        raise BackupError(f"{data}: is a mount point, which cannot be moved aside: empty it first")
    previous = data.with_name(f"{data.name}.before-{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%S.%f}Z")
    with shared_lock(data):
        if not is_unfinished(staged):  # earlier releases set no marker
            remove_tree(staged)
        with creating(staged, command, moved_to=data):
            try:
                format_seeded(msgspec.structs.replace(config, data=str(staged)), seed)
                _give_to(owner, staged)
                data.rename(previous)
                staged.rename(data)
            except BaseException:
                if previous.exists() and not data.exists():
                    previous.rename(data)
                remove_tree(staged)
                raise
            sync_directory(data.parent)
    return previous


def _give_to(owner: os.stat_result, directory: Path) -> None:
    """As root, leave the files to the service user that owns their place."""
    if os.geteuid() == 0 and owner.st_uid != 0:
        for path in (*directory.rglob("*"), directory):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
