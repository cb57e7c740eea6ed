"""The data directory: its layout, identity file, format version and lock.

    FORMAT        the identity, as JSON: cluster, replica, disk, format version, creation time
    LOCK          held (flock) by the process that has the directory open
    OWNER         names that process, in an embedded or local store (`replica.ownership.directory_lock`)
    LAST-BACKUP   empty; modified when a backup of the cluster is complete
    UNFINISHED    only while a restore or `synod member prepare` creates the directory (`replica.files.unfinished`)
    log/          the consensus log and its WAL: promises, accepted values and the snapshot manifest
    state/        the applied state, which can be rebuilt
    snapshots/    immutable snapshots; its staging/ holds those being written or received

`replica.storage.markers` and `replica.storage.upgrade` describe more files that are normally absent.

A directory is formatted once and belongs to one replica of one cluster permanently. Formatting generates the ``disk``
ID, so a wiped and reformatted directory is a different disk and its replica a new member. ``FORMAT`` is written last,
so an interrupted format is recognised (only ``FORMAT.new`` exists) and can be repeated.

A directory in an earlier format is used as it is. `upgrade_format` raises its version before anything is written that
an earlier release would overlook: to `COMPATIBLE_FORMAT` when it is opened, and further only when the cluster's upgrade
is finalized (`replica.storage.upgrade`). An embedded store rises to `EMBEDDED_FORMAT`. The version never falls.

    format  change
    1       the log is LMDB only
    2       the log has a WAL (`replica.storage.log.wal`): LMDB alone may lack the last acknowledged commits
    3       state and snapshots share layers (`replica.storage.state.layers`): neither is complete without them
    4       state records have checksums (`replica.storage.state.checksums`), which earlier releases would read as
            data; starts and commit counts are recorded (`replica.storage.rollback`)
    5       WPaxos and M2Paxos write their votes to another table, many per record; EPaxos reserves numbers
    6       the log records feature levels (`replica.kv.features`), and the replica has advertised level 2; the state
            has a range index (tables ``index_*``), which an earlier release would not maintain, and may hold keys
            beyond LMDB's limit (table ``long_keys``, `replica.kv.long_keys`)
    7       the replica has advertised level 3, so its log, state and snapshots may hold whatever that level adds
    8       likewise for level 4
    9       likewise for level 5
    10      likewise for level 6
    11      likewise for level 7
    12      likewise for level 8
    13      likewise for level 9
    14      likewise for level 10
"""

from __future__ import annotations

import datetime as dt
import os
import re
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, Self

import msgspec

from replica.files.unfinished import MARKER, describe_unfinished, has_blank_marker, is_unfinished, marked_unfinished
from replica.ownership.directory_lock import OWNER_FILE, DirectoryLock, DirectoryOwned

from .disk.files import FILE_MODE, make_directory, remove_tree, sync_directory, write_file
from .errors import (
    AlreadyFormatted,
    CorruptStorage,
    DirectoryInUse,
    NewerFormat,
    NotFormatted,
    StorageError,
    UnfinishedDirectory,
    WrongCluster,
    WrongReplica,
)

FORMAT_VERSION: Final = 14
"""The version of the layout and of every file format in it. A directory with a later version is rejected."""

COMPATIBLE_FORMAT: Final = 6
"""The version of release 0.3.0, which is the earliest that this release can write."""

EMBEDDED_FORMAT: Final = 13
"""The version of embedded and local stores, which is the last release's: two environments often share one home."""

EMBEDDED_CLUSTER: Final = "embedded"
"""The cluster name of embedded and local stores."""

_HARMLESS: Final = frozenset({"lost+found"})
"""Entries that a freshly mounted file system may contain."""


_RESTORE_SUFFIX: Final = re.compile(r"\+[0-9a-f]{12}\Z")


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster, replica and disk that a data directory belongs to."""

    cluster: str
    replica: int
    disk: str
    """A UUID generated at formatting. The same replica on another disk is a different voter."""
    format: int = FORMAT_VERSION
    created: str = ""
    """The time of formatting, in ISO 8601, UTC."""


def new_identity(cluster: str, replica: int, version: int = FORMAT_VERSION) -> Identity:
    """Return an identity with a new disk ID."""
    created = dt.datetime.now(dt.UTC).isoformat(timespec="seconds")
    return Identity(cluster=cluster, replica=replica, disk=str(uuid.uuid4()), format=version, created=created)


def base_name(cluster: str) -> str:
    """Return a cluster's name without the suffix that a restore adds."""
    return _RESTORE_SUFFIX.sub("", cluster)


def restored_name(cluster: str, digest: str) -> str:
    """Return the identity of a restored cluster: its name, a plus sign, and the start of a hexadecimal ``digest``."""
    return f"{base_name(cluster)}+{digest[:12]}"


def is_restored(cluster: str) -> bool:
    """Return True for a result of `restored_name`."""
    return base_name(cluster) != cluster


def resolve_cluster(path: Path, configured: str) -> str:
    """Return the identity in the data directory if it was restored under the name ``configured``; else that name."""
    try:
        stored = read_identity(path).cluster
    except (StorageError, OSError):
        return configured  # reported when the directory is opened
    return stored if is_restored(stored) and base_name(stored) == base_name(configured) else configured


def staging_path(path: Path) -> Path:
    """Return where a restore builds the directory that is to replace ``path``."""
    path = path.resolve()
    return path.parent / f".{path.name}.restoring"


def require_finished(path: Path) -> None:
    """Raise `UnfinishedDirectory` if the command that creates ``path`` was interrupted, or still runs."""
    problem = describe_unfinished(path)
    if not (problem or (path / "FORMAT").is_file()):
        # A replacing restore moves the old directory aside, and then the new one into its place.
        problem = describe_unfinished(staging_path(path))
        if not problem and _has_partial_restore(path):
            problem = f"{path}: a restore into it has not finished: run `synod restore` again, or empty it"
    if problem:
        raise UnfinishedDirectory(problem)


def _has_partial_restore(path: Path) -> bool:
    """Return True if a restore by release 0.10.0 or earlier, which set no marker, was interrupted."""
    try:
        return is_restored(msgspec.json.decode((path / "FORMAT.new").read_bytes(), type=Identity).cluster)
    except (OSError, msgspec.DecodeError):
        return False


class DataDirectory:
    """An open data directory: its identity, its paths, and the lock that is held until `close`."""

    def __init__(self, path: Path, identity: Identity, lock: DirectoryLock) -> None:
        self.path = path
        self.identity = identity
        self._lock = lock
        self.backup_time = 0.0
        """The Unix time of the last `record_backup`, or 0."""
        with suppress(OSError):
            self.backup_time = (path / "LAST-BACKUP").stat().st_mtime

    def record_backup(self) -> None:
        """Note that a backup is complete. On a full disk, the note lasts only until the next start."""
        self.backup_time = time.time()
        with suppress(OSError):
            (self.path / "LAST-BACKUP").touch(FILE_MODE)

    @property
    def log(self) -> Path:
        """The log environment's directory."""
        return self.path / "log"

    @property
    def state(self) -> Path:
        """The directory of the state's generations."""
        return self.path / "state"

    @property
    def snapshots(self) -> Path:
        """The directory of the snapshots."""
        return self.path / "snapshots"

    def close(self) -> None:
        """Release the lock. Idempotent."""
        self._lock.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def is_formatted(path: Path) -> bool:
    """Return True if the directory has an identity file, and the command that created it has finished."""
    return (path / "FORMAT").is_file() and not is_unfinished(path)


@contextmanager
def creating(path: Path, command: str, *, moved_to: Path | None = None) -> Iterator[None]:
    """Mark a new data directory as unfinished while the block formats and completes it.

    What an interrupted command left there is formatted again. Raises `AlreadyFormatted`, `OSError`.
    """
    if not is_unfinished(path):
        _require_empty(path)
    make_directory(path)
    with marked_unfinished(path, command, moved_to=moved_to):
        yield


def _require_empty(path: Path) -> None:
    """Raise `AlreadyFormatted` unless a directory is missing, empty, or holds only an interrupted format."""
    if is_formatted(path):
        raise AlreadyFormatted(
            f"{path}: is already formatted; start the replica on it as it is, or choose an empty directory"
        )
    if path.is_dir() and not ((path / "FORMAT.new").is_file() or is_unfinished(path)):
        harmless = _HARMLESS | {MARKER} if has_blank_marker(path) else _HARMLESS
        found = sorted(entry.name for entry in path.iterdir() if entry.name not in harmless)
        found = [name for name in found if name != "LOCK" and name.partition(".")[0] != OWNER_FILE]
        if found:
            raise AlreadyFormatted(
                f"{path}: is not empty (it holds {found[0]!r}) and is not a data directory; choose an empty one"
            )


def format_directory(path: Path, identity: Identity, prepare: Callable[[DataDirectory], None]) -> None:
    """Durably format ``path`` for ``identity``. ``prepare`` fills the directory before it becomes valid.

    Raises `AlreadyFormatted` if it is not empty, `DirectoryInUse`, `OSError`.
    """
    path = path.absolute()
    _require_empty(path)
    make_directory(path)
    with DataDirectory(path, identity, _lock(path, identity)) as directory:
        if is_formatted(path):  # by another process, since the first check
            raise AlreadyFormatted(f"{path}: was formatted meanwhile; start the replica on it as it is")
        # From here on, a crash leaves FORMAT.new without FORMAT. The next attempt may then start over, because no
        # replica can have run on the directory.
        draft = path / "FORMAT.new"
        draft.write_bytes(msgspec.json.encode(identity))
        (path / "FORMAT").unlink(missing_ok=True)  # of an unfinished directory
        sync_directory(path)
        for part in (directory.log, directory.state, directory.snapshots):
            remove_tree(part)
            make_directory(part)
        make_directory(directory.snapshots / "staging")
        prepare(directory)
        write_file(path / "FORMAT", msgspec.json.encode(identity))


def upgrade_format(directory: DataDirectory, version: int = COMPATIBLE_FORMAT) -> None:
    """Durably raise the directory's format to at least ``version``. Earlier releases reject it afterwards."""
    if directory.identity.format < version:
        identity = msgspec.structs.replace(directory.identity, format=version)
        write_file(directory.path / "FORMAT", msgspec.json.encode(identity))
        directory.identity = identity
    else:
        sync_directory(directory.path)  # the process that raised it may have crashed between the rename and its sync


def read_identity(path: Path) -> Identity:
    """Read the identity without taking the lock. Raises `NotFormatted`, `NewerFormat`, `CorruptStorage`.

    Also raises `UnfinishedDirectory`.
    """
    require_finished(path)
    try:
        content = (path / "FORMAT").read_bytes()
    except (FileNotFoundError, NotADirectoryError):
        state = "does not exist" if not path.exists() else "is not a data directory (it has no file FORMAT)"
        raise NotFormatted(f"{path}: {state}") from None
    try:
        # Check the version first: a later format may have changed everything else.
        version = msgspec.json.decode(content, type=dict[str, object]).get("format")
        if isinstance(version, int) and version > FORMAT_VERSION:
            raise NewerFormat(
                f"{path}: has format {version}, this release reads up to {FORMAT_VERSION}; start a later release"
            )
        return msgspec.json.decode(content, type=Identity)
    except msgspec.DecodeError as error:
        raise CorruptStorage(
            f"{path / 'FORMAT'}: can't be read ({error}); restore that file, or replace the replica"
        ) from None


def open_directory(path: Path, *, cluster: str | None = None, replica: int | None = None) -> DataDirectory:
    """Open and lock a data directory. ``cluster`` and ``replica``, if given, must match its identity.

    Raises `NotFormatted`, `NewerFormat`, `CorruptStorage`, `WrongCluster`, `WrongReplica`, `DirectoryInUse`.
    """
    path = path.absolute()
    identity = read_identity(path)
    if cluster is not None and cluster != identity.cluster:
        raise WrongCluster(
            f"{path}: belongs to cluster {identity.cluster!r}, not {cluster!r}; if `synod recover` gave it that name, "
            f"set `cluster` to {identity.cluster!r}, and otherwise start the replica on its own directory"
        )
    if replica is not None and replica != identity.replica:
        raise WrongReplica(
            f"{path}: belongs to replica {identity.replica}, not {replica}; start the replica on its own directory"
        )
    directory = DataDirectory(path, identity, _lock(path, identity))
    for part in (directory.log, directory.state, directory.snapshots):
        if not part.is_dir():
            directory.close()
            raise CorruptStorage(f"{part}: is missing; restore it, or replace the replica")
    return directory


def _lock(path: Path, identity: Identity) -> DirectoryLock:
    """Lock the directory.

    A cluster's replica gets no owner record: its supervisor must be able to restart it on another host, unattended.
    """
    with ExitStack() as on_failure:
        try:
            lock = DirectoryLock(path / "LOCK")
            on_failure.callback(lock.close)
            if base_name(identity.cluster) == EMBEDDED_CLUSTER:
                lock.claim()
            elif not lock.locked:
                raise StorageError(f"{path}: can't be locked (there is no flock); use a local file system")
        except DirectoryOwned as owned:
            raise DirectoryInUse(f"{path}: {owned.explain(f'file:{path}')}") from None
        except BlockingIOError:
            holder = (path / "LOCK").read_text("ascii", "replace")[:32].strip()
            if holder == str(os.getpid()):
                raise DirectoryInUse(
                    f"{path}: is in use by this process already; reuse the open handle, or close it first"
                ) from None
            who = f"process {holder}" if holder else "another process"
            raise DirectoryInUse(f"{path}: is in use by {who}; stop it first, or use another directory") from None
        os.ftruncate(lock.descriptor, 0)
        os.pwrite(lock.descriptor, f"{os.getpid()}\n".encode("ascii"), 0)
        on_failure.pop_all()
    return lock
