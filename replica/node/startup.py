"""Formats, restores and opens a replica's data directory, and checks it against the configuration.

A directory is formatted only on request (``bootstrap``, ``join``), so an empty or wiped directory is never silently
mistaken for the replica's data. The request is ignored for a directory that is already formatted.
`replica.node.bootstrap_marker` keeps a standing ``bootstrap`` from founding the cluster a second time.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from replica.consensus.interface import Configuration, ConfigurationError, Options, ProtocolSpec
from replica.consensus.registry import find_protocol
from replica.consensus.switching import why_not_switchable
from replica.driver.manifest import SnapshotManifest
from replica.kv.history_origin import REVISION_GAP
from replica.last_release import LAST_RELEASE_LEVEL
from replica.storage import errors
from replica.storage.data_directory import (
    EMBEDDED_CLUSTER,
    Identity,
    base_name,
    creating,
    is_formatted,
    read_identity,
    require_finished,
)
from replica.storage.disk.environment import is_exhausted, is_full
from replica.storage.errors import CorruptStorage, DiskRolledBack, NotFormatted, StorageError
from replica.storage.recovery import Storage, format_storage, open_storage
from replica.storage.snapshots.backup import BackupError
from replica.storage.upgrade import advertised_level, lock_out_below

from .bootstrap_marker import LOST_DATA_REMEDY, create_before_serving, require_first_bootstrap
from .config import NodeConfig
from .config.memory import TIGHT_WAL_BYTES, is_tight
from .errors import BadDataDirectory, DataDamaged, NodeFailure, WrongIdentity
from .seeding import BackupFile, Seed

__all__ = [
    "format_seeded",
    "format_errors",
    "to_node_failure",
    "describe_differences",
    "open_data",
    "format_data_directory",
]


_MISMATCHES = (
    errors.AlreadyFormatted,
    errors.DirectoryInUse,
    errors.NewerFormat,
    errors.NotFormatted,
    errors.UnfinishedDirectory,
    errors.WrongCluster,
    errors.WrongProtocol,
    errors.WrongReplica,
)

PROTOCOL_REMEDY: Final = "change it in the running cluster (`synod protocol switch`), not in the configuration file"


def format_data_directory(
    config: NodeConfig, *, backup: Path | None = None, revision_gap: int = REVISION_GAP, verify_first: bool = True
) -> Identity:
    """Format the data directory and return its identity. Raises `NodeFailure`.

    With a ``backup``, the new cluster starts with the backup's contents, ``revision_gap`` revisions later
    (`replica.kv.history_origin`). All replicas must be given the same backup and gap. Without ``verify_first``,
    the backup is verified only while it is written, and the caller must remove what a damaged one leaves.
    """
    path = Path(config.data)
    if backup is None:
        with format_errors(path):
            require_finished(path)
        return format_seeded(config, None)
    if not config.bootstrap:
        raise BadDataDirectory("restore: a joining replica receives its state from the cluster")
    try:
        file = BackupFile(backup)
        if verify_first:
            file.verify()
        seed = Seed(file, config.cluster, find_protocol(config.protocol.name), revision_gap)
    except BackupError as error:
        raise BadDataDirectory(f"restore: {error}") from error
    with format_errors(path), creating(path, "synod restore"):
        return format_seeded(config, seed)


def format_seeded(config: NodeConfig, seed: Seed | None) -> Identity:
    """Format the data directory with the contents of ``seed``, or empty. Raises `NodeFailure`."""
    path = Path(config.data)
    with format_errors(path):
        return format_storage(
            path,
            cluster=config.cluster,
            replica=config.replica,
            manifest=SnapshotManifest(configuration=config.initial_configuration()) if config.bootstrap else None,
            fill=seed.fill if seed is not None and seed.has_state else None,
            records=None if seed is None else seed.log_writes(),
            has_quotas=seed is not None and seed.has_quotas,
            is_founding=config.bootstrap and bool(config.bootstrap_marker),
        )


@contextmanager
def format_errors(path: Path) -> Iterator[None]:
    """Convert the errors of formatting ``path`` to `NodeFailure`."""
    try:
        yield
    except BackupError as error:
        raise BadDataDirectory(f"restore: {error}") from error
    except StorageError as error:
        raise to_node_failure(error) from error
    except OSError as error:
        raise BadDataDirectory(f"{path}: cannot be formatted: {error.strerror or error}") from error


def open_data(config: NodeConfig) -> Storage:
    """Open the data directory, first formatting an empty one if that was requested.

    Raises `BadDataDirectory` if it belongs to another replica or is pinned to other settings, and otherwise
    `NodeFailure`.
    """
    path = Path(config.data)
    if not is_formatted(path) and (config.bootstrap or config.join):
        require_first_bootstrap(config)
        format_data_directory(config)
    sizes: dict[str, Any] = {"log_wal_bytes": TIGHT_WAL_BYTES} if is_tight() else {}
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
            **sizes,
        )
    except NotFormatted as error:
        raise BadDataDirectory(
            f"{error}. {LOST_DATA_REMEDY} For a new replica, pass --bootstrap to found a cluster, or --join to be "
            "added to a running one. In a file or a variable, `bootstrap` does not found a cluster of one member"
        ) from error
    except StorageError as error:
        raise to_node_failure(error) from error
    except OSError as error:
        if is_exhausted(error) or is_full(error):
            raise NodeFailure(
                f"{path}: cannot be opened now: {error.strerror or error}; fix that, then restart the replica"
            ) from error
        raise BadDataDirectory(f"{path}: cannot be opened: {error.strerror or error}") from error
    assert identity.disk == storage.identity.disk
    try:
        create_before_serving(config)
        if storage.manifest is not None:
            _check_pinned(config, storage.manifest.configuration)
            _upgrade_embedded(storage, storage.manifest.configuration)
    except BaseException:
        storage.close()
        raise
    return storage


def _upgrade_embedded(storage: Storage, configuration: Configuration) -> None:
    """Raise a local or ``file:`` store to the last release's feature level, unless it is held. Raises `NodeFailure`.

    It has no peers to wait for. It rises no higher, because an environment with the last release may share it.
    """
    if base_name(storage.identity.cluster) != EMBEDDED_CLUSTER or len(configuration.members) > 1:
        return
    try:
        if advertised_level(storage.identity) < LAST_RELEASE_LEVEL:
            lock_out_below(storage.directory, LAST_RELEASE_LEVEL, advertised_level(storage.identity))
    except (OSError, StorageError) as error:
        raise NodeFailure(f"{storage.directory.path}: cannot be upgraded: {error}; fix that, and try again") from error


def to_node_failure(error: StorageError) -> NodeFailure:
    """Convert a storage error to the failure with the matching exit status."""
    if isinstance(error, CorruptStorage):
        return DataDamaged(str(error))
    if isinstance(error, DiskRolledBack):
        return WrongIdentity(str(error))
    if isinstance(error, _MISMATCHES):
        return BadDataDirectory(str(error))
    return NodeFailure(str(error))


def _check_pinned(config: NodeConfig, pinned: Configuration) -> None:
    """Raise `BadDataDirectory` if the configuration file contradicts the settings pinned in the directory."""
    where = f"{config.data} (epoch {pinned.epoch})"
    try:
        spec = find_protocol(pinned.protocol)
    except ConfigurationError as error:
        raise BadDataDirectory(f"{where} runs protocol {pinned.protocol!r}, which is needed here: {error}") from None
    if _may_have_switched(config, pinned, spec):
        return
    if config.protocol.name != pinned.protocol:
        raise BadDataDirectory(
            f"protocol.name: {config.protocol.name!r} is not what {where} is pinned to, {pinned.protocol!r}; "
            f"{PROTOCOL_REMEDY}"
        )
    if config.protocol.options != pinned.options and not _may_be_of_other_epoch(config, pinned):
        raise BadDataDirectory(
            f"protocol.options: {_format_options(config.protocol.options)} is not what {where} is pinned to, "
            f"{_format_options(pinned.options)}; {PROTOCOL_REMEDY}"
        )


def _may_have_switched(config: NodeConfig, pinned: Configuration, spec: ProtocolSpec) -> bool:
    """Return True if a protocol switch may lie between the file and the directory, in either order.

    Only a sole member in its first epoch knows that there was none.
    """
    if pinned.epoch == 1 and len(pinned.members) == 1:
        return False
    return not (why_not_switchable(spec) or why_not_switchable(find_protocol(config.protocol.name)))


def _may_be_of_other_epoch(config: NodeConfig, pinned: Configuration) -> bool:
    """Return True if the file and the directory may describe different epochs, in either order.

    A reconfiguration may change options too. A replica that was down during it may restart with a file that already has
    the change, and one that was up may keep a file that does not.
    """
    return (
        pinned.epoch > 1
        or bool(pinned.retired)
        or {member.replica for member in config.members} != set(pinned.replicas)
    )


def describe_differences(config: NodeConfig, pinned: Configuration) -> str:
    """Describe where the file differs from the directory, which takes precedence; empty if they agree."""
    found = []
    given = sorted(member.replica for member in config.members)
    if given != list(pinned.replicas):
        found.append(
            f"members are {', '.join(map(str, pinned.replicas))}, and the configuration names "
            f"{', '.join(map(str, given))}"
        )
    if config.protocol.name != pinned.protocol:
        found.append(f"the protocol is {pinned.protocol}, and the configuration names {config.protocol.name}")
    if config.protocol.options != pinned.options:
        found.append(
            f"protocol.options are {_format_options(pinned.options)}, and the configuration has "
            f"{_format_options(config.protocol.options)}"
        )
    if (config.protocol.name, config.protocol.options) != (pinned.protocol, pinned.options):
        found.append(PROTOCOL_REMEDY)
    return "; ".join(found)


def _format_options(options: Options) -> str:
    return ",".join(f"{name}={value}" for name, value in sorted(options.items())) or "no options"
