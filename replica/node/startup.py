"""The data folder and the configuration: do they belong together, and what to do about a folder that is
empty.

A folder is formatted only when that was asked for (``bootstrap``, ``join``), so that an empty or wiped
folder is never silently taken for that of the replica which had been there. Asking for it again changes
nothing for a folder that is formatted already.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from replica.consensus.interface import Configuration, Options
from replica.consensus.registry import find_protocol
from replica.driver.manifest import SnapshotManifest
from replica.kv.history_origin import REVISION_GAP, origin_after
from replica.kv.long_keys import LongKeyStore
from replica.kv.restore import restore
from replica.kv.store import Store
from replica.storage.data_directory import Identity, is_formatted, read_identity
from replica.storage.disk.environment import is_exhausted, is_full
from replica.storage.errors import CorruptStorage, DiskRolledBack, NotFormatted, StorageError, WrongReplica
from replica.storage.recovery import Storage, format_storage, open_storage
from replica.storage.snapshots.backup import BackupError, BackupReader

from .config import NodeConfig
from .errors import BadDataDirectory, DataDamaged, NodeFailure, WrongIdentity

__all__ = ["to_node_failure", "differences", "open_data", "format_data_directory"]


def format_data_directory(
    config: NodeConfig, *, backup: Path | None = None, revision_gap: int = REVISION_GAP
) -> Identity:
    """Format the folder as the configuration asks, and return its identity. Raises `BadDataDirectory`,
    `NodeFailure`.

    With a ``backup`` the new cluster begins with what is in there, ``revision_gap`` revisions later
    (`replica.kv.history_origin`). All replicas must be given the same of both.
    """
    fill = None if backup is None else _filled_from(config, backup, revision_gap)
    path = Path(config.data)
    manifest = SnapshotManifest(configuration=config.initial_configuration()) if config.bootstrap else None
    try:
        return format_storage(path, cluster=config.cluster, replica=config.replica, manifest=manifest, fill=fill)
    except StorageError as error:
        raise to_node_failure(error) from error
    except OSError as error:
        raise BadDataDirectory(f"{path}: cannot be formatted: {error.strerror or error}") from error


def _filled_from(config: NodeConfig, backup: Path, revision_gap: int) -> Callable[[Store], object]:
    """What fills a new state with a backup, which has been read to its end once. Raises `BadDataDirectory`."""
    if not config.bootstrap:
        raise BadDataDirectory("restore: a replica that joins is given its state by the others")
    spec = find_protocol(config.protocol.name)
    if not spec.capabilities.total_order:
        raise BadDataDirectory(
            f"restore: protocol {config.protocol.name!r} orders by object and has no revisions to restore; restore "
            "into a cluster of one that orders everything, for example multipaxos or raft"
        )
    try:
        with BackupReader(backup) as reader:
            header = reader.header
            reader.verify()
    except BackupError as error:
        raise BadDataDirectory(f"restore: {error}") from error
    if header.cluster == config.cluster:
        raise BadDataDirectory(
            f"restore: {backup} is of cluster {header.cluster!r} itself, and a restored cluster is another one: give "
            "it an identity of its own"
        )

    try:
        beginning = origin_after(header.revision, revision_gap, config.cluster)
    except ValueError as error:
        raise BadDataDirectory(f"restore: {error}") from error

    def fill(store: Store) -> None:
        with BackupReader(backup) as again:
            tables = LongKeyStore(store)
            restore(tables, revision=header.revision, items=again.items(), leases=header.leases, origin=beginning)

    return fill


def open_data(config: NodeConfig) -> Storage:
    """Open the data folder for a start, formatting an empty one if that was asked for.

    Raises `BadDataDirectory` for a folder that is not this replica's or was pinned to something else, `NodeFailure`.
    """
    path = Path(config.data)
    if not is_formatted(path) and (config.bootstrap or config.join):
        format_data_directory(config)
    try:
        identity = read_identity(path)
        storage = open_storage(
            path,
            cluster=config.cluster,
            replica=config.replica,
            durability=config.durability,
            log_map_bytes=config.storage.log_map_bytes,
            state_map_bytes=config.storage.state_map_bytes,
            free_bytes_min=config.limits.storage_reserve_bytes,
        )
    except NotFormatted as error:
        raise BadDataDirectory(
            f"{error}: say --bootstrap if this is the first start of a new cluster, --join if the replica is to be "
            "added to a running one; a replica whose disk was lost is replaced by one with a new id"
        ) from error
    except StorageError as error:
        raise to_node_failure(error) from error
    except OSError as error:
        if is_exhausted(error) or is_full(error):
            raise NodeFailure(
                f"{path}: cannot be opened now: {error.strerror or error}; see to that, then start it again"
            ) from error
        raise BadDataDirectory(f"{path}: cannot be opened: {error.strerror or error}") from error
    assert identity.disk == storage.identity.disk
    try:
        if storage.manifest is not None:
            _compare(config, storage.manifest.configuration)
    except BaseException:
        storage.close()
        raise
    return storage


def to_node_failure(error: StorageError) -> NodeFailure:
    """The failure that a storage error is to the node: with the exit status that fits."""
    if isinstance(error, CorruptStorage):
        return DataDamaged(str(error))
    if isinstance(error, DiskRolledBack):
        return WrongIdentity(str(error))
    if isinstance(error, NotFormatted | WrongReplica) or type(error).__name__ in _PINNED:
        return BadDataDirectory(str(error))
    return NodeFailure(str(error))


_PINNED = frozenset({"AlreadyFormatted", "WrongCluster", "WrongProtocol", "NewerFormat", "FolderInUse"})


def _compare(config: NodeConfig, pinned: Configuration) -> None:
    """What the folder is pinned to is changed by a reconfiguration, never by editing a file. Raises `BadDataDirectory`."""
    where = f"{config.data} (epoch {pinned.epoch})"
    how = "it is changed by a reconfiguration of the running cluster, not in the configuration"
    if config.protocol.name != pinned.protocol:
        raise BadDataDirectory(
            f"protocol.name: {config.protocol.name!r} is not what {where} is pinned to, {pinned.protocol!r}; {how}"
        )
    if config.protocol.options != pinned.options and not _has_moved_on(config, pinned):
        raise BadDataDirectory(
            f"protocol.options: {_words(config.protocol.options)} is not what {where} is pinned to, "
            f"{_words(pinned.options)}; {how}"
        )


def _has_moved_on(config: NodeConfig, pinned: Configuration) -> bool:
    """May the file be of another epoch than the folder, which either may be behind?

    Changes of the members may change options with them. A replica that was down meanwhile is started with a file that
    knows of them already, and one that was up keeps a file that does not.
    """
    return (
        pinned.epoch > 1
        or bool(pinned.retired)
        or {member.replica for member in config.members} != set(pinned.replicas)
    )


def differences(config: NodeConfig, pinned: Configuration) -> str:
    """Where the file says otherwise than the folder, which counts, in words; empty where it does not."""
    found = []
    given = sorted(member.replica for member in config.members)
    if given != list(pinned.replicas):
        found.append(
            f"members are {', '.join(map(str, pinned.replicas))}, and the configuration names "
            f"{', '.join(map(str, given))}"
        )
    if config.protocol.options != pinned.options:
        found.append(
            f"protocol.options are {_words(pinned.options)}, and the configuration says "
            f"{_words(config.protocol.options)}"
        )
    return "; ".join(found)


def _words(options: Options) -> str:
    return ",".join(f"{name}={value}" for name, value in sorted(options.items())) or "no options"
