"""The backup format: a directory or URL prefix of blobs and snapshots. All functions block.

- ``blobs/XX/SHA256`` is a file, or a gzipped part of a stream of JSON lines. Streams are cut at lines that their
  content selects, so consecutive snapshots share most parts.
- ``snapshots/NUMBER-TIME-ORIGIN.json`` is a `Snapshot`. It is written last, so an interrupted backup leaves only blobs.
- ``scrub/`` has what `synod.metadata.transfer.backup.scrubbing` knows about the blobs.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import os
import re
import time
import zlib
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Annotated, Final, TypeAlias, TypeVar

import msgspec

from replica.files.atomic_files import flush_directory
from replica.files.scratch_files import scratch_file
from synod.filestore.digests import ProgressMeter
from synod.filestore.errors import Changed, ContentError, NoData, Unavailable
from synod.filestore.file_store import store_file, write_chunks, write_errors
from synod.filestore.files import File
from synod.filestore.listing import list_files
from synod.filestore.remote import remove_file, write_bytes
from synod.filestore.sources import Source, is_web
from synod.metadata.assets.stored_files import SHA256, StorageOptions, hash_file
from synod.metadata.model import ProtectionRule, now_ms
from synod.metadata.model.arguments import as_text, path_to_text
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.file_paths import to_location
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.storage.saved_views import SavedView

T = TypeVar("T")

FORMAT: Final = "synod-metadata-backup"
VERSION: Final = 2
"""Format 2 adds saved views."""

PART_BYTES: Final = 256 << 10
"""The mean size of a part before compression."""

PART_BYTES_MAX: Final = 128 << 20

Digest: TypeAlias = Annotated[str, msgspec.Meta(pattern=SHA256.pattern)]

_SNAPSHOT_FILE: Final = re.compile(r"[0-9]{8}-\w+-\w+\.json")


class BackupError(ContentError, ValueError):
    """A backup is missing, damaged, or of a later format."""


class SavedFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """A file in a backup. The fields are those of `StoredFile`."""

    name: str
    size: int
    digest: Digest
    is_manifest: bool = False
    stamp: str = ""
    """For a file whose digest the store lacks: changes with its content, so the next backup need not read it."""
    uri: str = ""
    """In a complete backup, where a manifest was: possibly in the data directory."""
    is_foreign: bool = False
    """In a complete backup: the file belongs to a store with another key prefix."""


class CatalogEntry(msgspec.Struct, frozen=True):
    """The files of an artifact, or of a run's MLflow directory, and where they were."""

    object: str
    root: str
    path: str
    files: list[SavedFile]


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """One backup of a store."""

    format: str = FORMAT
    version: int = VERSION
    origin: str
    revision: int
    root: str
    """The artifact root of the store."""
    records: list[Digest]
    """The parts of the export."""
    catalog: list[Digest]
    """The parts of the stream of `CatalogEntry`."""
    problems: list[str]
    """The files that could not be saved."""
    protects_versions: bool | msgspec.UnsetType = msgspec.UNSET
    """Written only if True. A restore reports this setting, and leaves the target's as it is."""
    protected: tuple[ProtectionRule, ...] | msgspec.UnsetType = msgspec.UNSET
    """Likewise, the protected aliases and stages."""
    views: list[SavedView] = []
    """The console's saved views."""


class _Format(msgspec.Struct):
    format: str
    version: int


class Repository:
    """The backups at one location, which must be a directory if it reads missing blobs from a ``base``.

    Methods raise `ContentError`.
    """

    def __init__(
        self, location: str | os.PathLike[str], options: StorageOptions = None, *, base: Repository | None = None
    ) -> None:
        text = as_text("the location of a backup", path_to_text(location))
        if not text or "\0" in text or is_web(text):
            raise InvalidValue(f"a backup is in a directory or an object store, not at {text!r}")
        self.uri = root_uri(text)
        self._top, self._options, self._base = Source(self.uri, options), options, base
        self._index: dict[str, int] | None = None
        self.written: dict[str, int] = {}
        """The sizes of the blobs that this instance has added."""
        self.suspects: set[str] = set()
        """The blobs that `save` reads before it reuses them."""
        self.verified: dict[str, int] = {}
        """The sizes of the blobs that it has read, and found intact."""
        self.damaged: set[str] = set()
        """The blobs that it has found damaged or unreadable. It has replaced those that are in `written`."""

    def __fspath__(self) -> str:
        """Let it stand for its location, so that `Metadata.restore` accepts one with a ``base``."""
        return self.uri

    def blob(self, digest: str) -> Source:
        """Return the file with a digest."""
        own = self._own_blob(digest)
        return own if self._base is None or os.path.exists(own.path or "") else self._base.blob(digest)

    def _own_blob(self, digest: str) -> Source:
        digits = digest.removeprefix("sha256:")
        return self._top.child(f"blobs/{digits[:2]}/{digits}")

    def directory(self, name: str) -> StoredDirectory:
        """Return one of the repository's directories."""
        return StoredDirectory(to_location(self.uri), name, self._options)

    def create_private(self) -> None:
        """If the repository is a directory that does not exist, create it so that only its owner can read it."""
        if (path := self._top.path) is not None and not os.path.isdir(path):
            with write_errors(self.uri):
                _make_directories(parent := os.path.dirname(os.path.normpath(path)))
                os.makedirs(path, mode=0o700, exist_ok=True)
                flush_directory(parent)

    def write_file(self, name: str, content: bytes) -> None:
        """Write or replace a small file atomically."""
        target = self._top.child(name)
        with write_errors(target.uri):
            if target.path is None:
                write_bytes(target, content)
            else:
                write_chunks(target.path, [content], fsync=False)

    def touch(self, name: str) -> None:
        """Create an empty file, or renew its time. In a directory, that needs no free space."""
        target = self._top.child(name)
        if target.path is None:
            self.write_file(name, b"\n")
            return
        with write_errors(target.uri):
            os.makedirs(os.path.dirname(target.path), exist_ok=True)
            Path(target.path).touch()

    def read_file(self, name: str) -> bytes:
        """Read a file of `write_file`."""
        return _read(self._top.child(name))

    def blob_sizes(self) -> dict[str, int]:
        """Return the sizes of all blobs: as `index_blobs` has found them, or else now."""
        if self._index is not None:
            return self._index
        return {_digest_of(name): file.size for name, file in self.directory("blobs").files().items()}

    def index_blobs(self) -> None:
        """List the blobs, so that `save` needs no request for one that is there. None may be removed afterwards."""
        self._index = None
        self._index = self.blob_sizes()

    def save(self, origin: Source, size: int, digest: str, *, verify: bool) -> None:
        """Add a file, unless it is there. A suspect, or with ``verify`` any blob, is read, and replaced if damaged."""
        if digest in self.written or self._has_blob(size, digest, verify=verify or digest in self.suspects):
            return
        if digest in self.damaged:
            try:
                copy_file(origin, self._own_blob(digest), size, digest, overwrite=True)
            except (Changed, NoData) as error:
                raise type(error)(f"its copy in the backup is damaged, and cannot be replaced: {error}") from None
        else:
            copy_file(origin, self._own_blob(digest), size, digest)
        self.written[digest] = size

    def _has_blob(self, size: int, digest: str, *, verify: bool) -> bool:
        blob = self._own_blob(digest)
        try:
            found = blob.size() if self._index is None or verify else self._index.get(digest)
            if found is None or digest in self.verified or (found == size and not verify):
                return found == size
            # Another size proves no damage: the store's record of it may be what is wrong.
            is_intact = hash_file(blob) == digest
        except NoData:
            return False
        except Unavailable:  # an outage says nothing about this blob
            raise
        except (ContentError, OSError):  # such as a bad sector
            self.damaged.add(digest)
            return False
        if is_intact:
            self.verified[digest] = found
        else:
            self.damaged.add(digest)
        return is_intact and found == size

    def save_lines(self, lines: Iterable[bytes], *, verify: bool) -> Iterator[str]:
        """Add a stream of lines, and yield the digests of its parts."""
        for part in _split(lines):
            with scratch_file() as scratch:
                # On points, level 3 takes 2.5 times as long and saves 2 %.
                size = scratch.write(gzip.compress(part, compresslevel=1, mtime=0))
                scratch.flush()
                self.save(Source(scratch.name), size, digest := hash_file(Source(scratch.name)), verify=verify)
            yield digest

    def read_lines(self, parts: Iterable[str], decoder: msgspec.json.Decoder[T]) -> Iterator[T]:
        """Yield the verified and decoded lines of a stream."""
        for digest in parts:
            blob = self.blob(digest)
            compressed = _read(blob)
            if f"sha256:{hashlib.sha256(compressed).hexdigest()}" != digest:
                raise BackupError(f"the backup is damaged: {blob.uri} does not match its digest")
            try:
                with gzip.open(io.BytesIO(compressed)) as file:
                    lines = file.read(PART_BYTES_MAX)
                    if file.read(1):
                        raise ValueError(f"it expands to more than {PART_BYTES_MAX} bytes")
                yield from decoder.decode_lines(lines)
            except (OSError, EOFError, zlib.error, ValueError, msgspec.DecodeError, RecursionError) as error:
                raise BackupError(f"the backup is damaged: {blob.uri}: {error}") from None

    def snapshots(self) -> list[str]:
        """Return the names of the snapshots, oldest first."""
        with suppress(NoData, FileNotFoundError, NotADirectoryError):
            names = list_files(self._top.child("snapshots"), hidden=False).names
            return [name.removesuffix(".json") for name in names if _SNAPSHOT_FILE.fullmatch(name)]
        return []

    def choose(self, name: str | None) -> str:
        """Return the name of an existing snapshot; by default the newest, if all are of one store."""
        if not (names := self.snapshots()):
            raise BackupError(f"there is no finished backup of `synod md backup` at {self.uri}")
        newest = sorted({snapshot.rpartition("-")[2]: snapshot for snapshot in names}.values())
        if name is None and len(newest) > 1:
            raise BackupError(f"{self.uri} has backups of several stores; name a snapshot: {', '.join(newest)}")
        if name is not None and name not in names:
            raise BackupError(f"{self.uri} has no snapshot {name!r}; the newest is {names[-1]}")
        return name or names[-1]

    def read_snapshot(self, name: str) -> Snapshot:
        """Read a snapshot."""
        return self.read_document(name, Snapshot, FORMAT, VERSION)

    def read_document(self, name: str, kind: type[T], format_name: str, version: int) -> T:
        """Read a snapshot of any format, up to a version."""
        content = _read(self._top.child(f"snapshots/{name}.json"))
        try:
            header = msgspec.json.decode(content, type=_Format)
            if header.format == format_name and header.version <= version:
                return msgspec.json.decode(content, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise BackupError(f"the snapshot {name} is damaged: {error}") from None
        raise BackupError(f"{name} has the format {header.format} {header.version}; this release reads up to {version}")

    def add_snapshot(self, snapshot: Snapshot) -> str:
        """Write a snapshot whose blobs are all there, and return its name."""
        return self.add_document(snapshot, snapshot.origin)

    def add_document(self, snapshot: msgspec.Struct, origin: str) -> str:
        """Like `add_snapshot`, in any format."""
        number = max((int(name[:8]) for name in self.snapshots()), default=0) + 1
        name = f"{number:08}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-{origin[:8]}"
        with scratch_file() as scratch:
            size = scratch.write(msgspec.json.format(msgspec.json.encode(snapshot)))
            scratch.flush()
            content = Source(scratch.name)
            copy_file(content, self._top.child(f"snapshots/{name}.json"), size, hash_file(content))
        return name

    def remove_snapshots(self, names: Iterable[str], check: Callable[[], object]) -> None:
        """Remove snapshots durably, but not their blobs. ``check`` is called before each, and raises to stop."""
        self.directory("snapshots").remove([f"{name}.json" for name in names], check)
        if (path := self._top.child("snapshots").path) is not None and os.path.isdir(path):
            flush_directory(path)

    def remove_unfinished_files(self, age_ms: int) -> None:
        """Remove the partial copies that killed backups have left in a directory, if they are at least this old."""
        for directory in map(self.directory, ("blobs", "snapshots", "scrub")):
            with suppress(OSError):  # the backup itself reports a location that cannot be written
                files = directory.temporary_files()
                directory.remove(
                    [name for name in files if not age_ms or now_ms() - files[name].time_ms >= age_ms], lambda: None
                )

    def remove_blobs_except(self, needed: Container[str], check: Callable[[], object]) -> int:
        """Remove all other blobs, and return their size. No backup may be running."""
        directory = self.directory("blobs")
        garbage = {name: file.size for name, file in directory.files().items() if _digest_of(name) not in needed}
        directory.remove(garbage, check)
        return sum(garbage.values())


def has_content(file: Source, size: int, digest: str) -> bool | None:
    """Return whether a file has a size and, if one is given, a digest. None means that there is no file."""
    try:
        return file.size() == size and (not digest or hash_file(file) == digest)
    except NoData:
        return None


def copy_file(origin: Source, target: Source, size: int, digest: str, *, overwrite: bool = False) -> None:
    """Copy a file atomically and durably. Raises `Changed`, and keeps the target, if it does not have the digest.

    With ``overwrite``, the target is neither read nor deleted first.
    """
    mismatch = Changed(f"{origin.uri} does not match its digest")
    with ExitStack() as stack, write_errors(target.uri):
        if target.path is not None:
            _make_directories(os.path.dirname(target.path))
        else:
            if origin.path is None:
                scratch = stack.enter_context(scratch_file())
                scratch.writelines(origin.stream())
                scratch.flush()
                origin = Source(scratch.name)
            if hash_file(origin) != digest:
                raise mismatch
            if not overwrite and has_content(target, size, digest) is False:  # `store_file` compares only its size
                remove_file(target)
        try:
            store_file(origin, target, File("", size, digest), ProgressMeter(None, 0), owned=True, overwrite=overwrite)
        except Changed:
            raise mismatch from None


def _digest_of(blob_name: str) -> str:
    return "sha256:" + blob_name.rpartition("/")[2]


def _make_directories(path: str) -> None:
    if not os.path.isdir(path):
        _make_directories(parent := os.path.dirname(path))
        os.makedirs(path, exist_ok=True)
        flush_directory(parent)


def _read(file: Source) -> bytes:
    if file.size() > PART_BYTES_MAX:
        raise BackupError(f"the backup is damaged: {file.uri} has more than {PART_BYTES_MAX} bytes")
    return b"".join(file.stream())


def _split(lines: Iterable[bytes]) -> Iterator[bytes]:
    part = bytearray()
    for line in lines:
        part += line
        if zlib.crc32(line) % PART_BYTES < len(line) or len(part) > 8 * PART_BYTES:
            yield bytes(part)
            part.clear()
    if part:
        yield bytes(part)
