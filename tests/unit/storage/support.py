"""Helpers for the storage tests: a minimal protocol's tables, and logs and data directories that use them."""

from pathlib import Path

import msgspec

from replica.consensus.interface import (
    Capabilities,
    Configuration,
    Context,
    Member,
    Protocol,
    ProtocolSpec,
    Put,
    Record,
)
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.storage.data_directory import Identity
from replica.storage.log.log import Durability, LogEnvironment
from replica.storage.recovery import Storage, format_storage, open_storage

MIB = 1 << 20
TAIL_BYTES = MIB
"""Small, so that checkpoints are frequent."""


class Vote(Record, frozen=True, tag=1):
    """An acceptor's record of one slot."""

    ballot: int
    value: bytes = b""


class Options(msgspec.Struct, frozen=True):
    """No options."""


def no_protocol(_context: Context, _options: Options) -> Protocol:
    raise AssertionError("the storage never builds a protocol")


def accept_all(_configuration: Configuration, _options: Options) -> None:
    pass


SPEC = ProtocolSpec(
    name="ballots",
    summary="Votes by slot, for tests of the storage.",
    capabilities=Capabilities(
        total_order=True,
        transactions=True,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset(),
        routing="leader",
        crash_recovery=True,
        reconfiguration=True,
    ),
    messages=(),
    tables={"votes": Vote, "promises": Vote},
    options=Options,
    create=no_protocol,
    validate=accept_all,
)


def manifest_of(
    epoch: int = 1, *, frontier: int = 0, protocol: str = "ballots", snapshot: str = ""
) -> SnapshotManifest:
    """Return a manifest for a single-replica cluster."""
    configuration = Configuration(epoch, (Member(1),), protocol)
    return SnapshotManifest(configuration, frontier=frontier, base=0, snapshot=snapshot)


def slot(number: int) -> bytes:
    """The key of a slot."""
    return b"%08d" % number


def vote(number: int, ballot: int = 1, value: bytes = b"") -> Put:
    """A vote to be written."""
    return Put("votes", slot(number), Vote(ballot, value or b"value %d" % number))


def new_log(
    path: Path, *, durability: Durability = "sync", map_bytes: int = 64 * MIB, wal_bytes: int = TAIL_BYTES
) -> LogEnvironment:
    """Create and open a log without a data directory."""
    path.mkdir()
    LogEnvironment.create(path, IDENTITY, manifest_of())
    return reopened(path, durability=durability, map_bytes=map_bytes, wal_bytes=wal_bytes)


def reopened(
    path: Path, *, durability: Durability = "sync", map_bytes: int = 64 * MIB, wal_bytes: int = TAIL_BYTES
) -> LogEnvironment:
    """Open an existing log."""
    return LogEnvironment(path, IDENTITY, durability=durability, map_bytes=map_bytes, wal_bytes=wal_bytes)


def abandon(log: LogEnvironment) -> None:
    """Leave the log as a killed process would: no checkpoint, sync or clean-shutdown marker."""
    log._join_checkpoint()
    log.environment.close()


IDENTITY = Identity(cluster="test", replica=1, disk="disk-1")


def new_storage(path: Path) -> Storage:
    """Format and open a data directory."""
    format_storage(path, cluster="test", replica=1, manifest=manifest_of())
    return opened(path)


def opened(path: Path, *, verify: bool = False) -> Storage:
    """Open a data directory with small maps."""
    return open_storage(
        path,
        verify=verify,
        log_wal_bytes=TAIL_BYTES,
        cluster="test",
        replica=1,
        log_map_bytes=64 * MIB,
        state_map_bytes=256 * MIB,
        free_bytes_min=MIB,
    )


def commit_manifest(storage: Storage, manifest: SnapshotManifest) -> None:
    """Commit ``manifest`` as the current one."""
    storage.log.commit([[Put(META_TABLE, MANIFEST_KEY, manifest)]])
