"""The artifact root: the one directory or bucket whose files the console reads and writes. All methods block.

Every path is relative to the root and stays inside it: `check_path` rejects ``..`` in any encoding, and a local path is
resolved first, so that a symbolic link cannot lead out, or from one key prefix's directory into another's.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import shutil
import tempfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path
from stat import S_ISDIR, S_ISREG
from typing import IO, TYPE_CHECKING, Final, NamedTuple, cast
from urllib.parse import unquote

from replica.files.atomic_files import AtomicFile, flush_path
from synod.console.artifacts.digests import DigestCache
from synod.filestore import remote
from synod.filestore.errors import ContentError, NoData, UnsafeName
from synod.filestore.file_store import create_file
from synod.filestore.files import File
from synod.filestore.listing import RESERVED_PREFIX
from synod.filestore.sources import Source, absolute_uri, is_web, local_path
from synod.metadata.storage.file_access import leads_to_other_store
from synod.metadata.storage.file_paths import to_location
from synod.metadata.storage.file_storage import StoredDirectory

if TYPE_CHECKING:
    from synod.console.artifacts.s3 import S3Transfers, StreamedUpload

PATH_BYTES_MAX: Final = 1024
"""The longest key that S3 accepts."""

NAME_BYTES_MAX: Final = 255
"""The longest name that common file systems accept."""


PROXY_SCHEME: Final = "mlflow-artifacts:"

_BUCKET_SCHEMES: Final = frozenset({"s3", "s3a", "gs", "gcs", "az", "abfs", "abfss"})
_SEPARATORS: Final = re.compile(r"[/\\]")


class Entry(NamedTuple):
    """A file or a directory."""

    name: str
    size: int | None
    """None for a directory."""

    @property
    def is_directory(self) -> bool:
        """True for a directory."""
        return self.size is None


@lru_cache(maxsize=256)  # an upload asks six times
def check_path(path: str, *, reserved: bool = False) -> str:
    """Return a relative path in its normal form; empty for the root itself. Raises `UnsafeName`."""
    if len(path.encode(errors="replace")) > PATH_BYTES_MAX:
        raise UnsafeName(f"an artifact path has at most {PATH_BYTES_MAX} bytes")
    names = [name for name in path.split("/") if name not in {"", "."}]
    # The path is used as it is, but a storage driver or a client may decode it again.
    decoded = "/".join(names)
    while (again := unquote(decoded)) != decoded:
        decoded = again
    if path.startswith("/") or decoded.startswith(("/", "\\")) or "\0" in path or ".." in _SEPARATORS.split(decoded):
        raise UnsafeName(f"{path!r} is not a relative path inside the artifact root")
    for name in names:
        if name.startswith(RESERVED_PREFIX) and not reserved:
            raise UnsafeName(f"{path!r}: names that begin with {RESERVED_PREFIX} are reserved")
        if len(name.encode(errors="replace")) > NAME_BYTES_MAX:
            raise UnsafeName(f"{path!r}: a file name has at most {NAME_BYTES_MAX} bytes")
    return "/".join(names)


def join(*paths: str) -> str:
    """Join relative paths, of which any may be empty."""
    return "/".join(path for path in paths if path)


class ArtifactRoot:
    """A local directory or an fsspec URL. Methods raise `UnsafeName`, `NoData`, other `ContentError` and `OSError`."""

    def __init__(self, location: str, *, shared: bool = False, reserved: bool = False) -> None:
        """With ``reserved``, a path may name one of Synod's own files, such as a manifest."""
        self._check = partial(check_path, reserved=reserved)
        self.shared = shared
        """Whether stores under other key prefixes use the root too."""
        self.uri = absolute_uri(location, directory=True)
        local = local_path(self.uri)
        self.is_local = local is not None
        self._backend = _RemoteFiles(self.uri) if local is None else _LocalFiles(str(local))
        self._digests = DigestCache()
        self.s3: S3Transfers | None = None
        """Set if the root is on S3."""
        if self.uri.startswith(("s3://", "s3a://")):
            from synod.console.artifacts import s3  # needs an extra

            self.s3 = s3.S3Transfers(Source(self.uri))

    def path_of(self, uri: str) -> str | None:
        """Return the path that a URI names, or None if it lies outside the root."""
        if uri.startswith(PROXY_SCHEME):
            path = re.sub(r"^//[^/]*", "", uri.removeprefix(PROXY_SCHEME)).lstrip("/")
            path = unquote(path)  # the client puts it into a URL as it is
        else:
            try:
                absolute = absolute_uri(uri) if uri else ""
            except (OSError, ValueError):
                return None
            if not absolute.startswith(self.uri):
                return None
            path = absolute.removeprefix(self.uri)
            path = unquote(path) if isinstance(self._backend, _LocalFiles) else path
        try:
            return self._check(path)
        except UnsafeName:
            return None

    def uri_of(self, path: str) -> str:
        """Return the URI at which a client with access to the storage reads a file."""
        return self._backend.uri_of(self._check(path))

    def stat(self, path: str) -> Entry | None:
        """Return the entry at a path, or None if there is none."""
        return self._backend.stat(self._check(path))

    def is_intact(self, path: str, file: File) -> bool:
        """Return False unless the file at a path has the digest of a manifest's entry, if that has one."""
        if not file.digest.startswith("sha256:"):
            return True
        entry = self.stat(path)  # this also refuses a link that leaves the root
        if entry is None or entry.size != file.size:
            return False
        return self.has_digest(path, file.digest)

    def has_digest(self, path: str, digest: str) -> bool:
        """Verify a file that `stat` has found. It is read only if it has changed, or after an hour."""
        return self._digests.has_digest(Source(self.uri).child(self._check(path)), digest)

    def check(self) -> None:
        """Raise an error unless the storage answers and has the root's bucket. A directory is created on demand."""
        self.stat("readiness-check")  # no such file exists
        if self.uri.partition(":")[0] in _BUCKET_SCHEMES:
            remote.require_bucket(Source(self.uri))

    def entries(self, path: str) -> list[Entry]:
        """List a directory, by name; empty if it is a file or missing."""
        entries = self._backend.entries(self._check(path))
        visible = (entry for entry in entries if not entry.name.startswith(RESERVED_PREFIX))
        return sorted(visible, key=lambda entry: (entry.name, entry.is_directory))  # on S3, a name can be both

    def list_files(self, path: str) -> list[str]:
        """Return the relative names of all files at or below a path. Unlike `stat`, it takes no failure for absence."""
        return list(StoredDirectory(to_location(self.uri), self._check(path), None).files(confirm=True))

    def has_content(self, path: str, content: bytes | bytearray) -> bool:
        """Return True if a file of a local root exists with these bytes."""
        assert isinstance(self._backend, _LocalFiles)
        return self._backend.has_content(self._check(path), content)

    def open(self, path: str) -> tuple[IO[bytes], int]:
        """Open a file for reading, and return it with its size."""
        path = self._check(path)
        entry = self._backend.stat(path)
        if entry is None or entry.size is None:
            raise NoData(f"there is no artifact file {path!r}")
        return self._backend.open(path)

    def create(self, path: str, size: int | None = None) -> PendingFile:
        """Start to write a file. It appears, or replaces the earlier one, at `PendingFile.commit`."""
        path = self.check_new_file(path)
        return PendingFile(self.s3.stream(path, size) if self.s3 else _StagedUpload(self._backend, path))

    def create_exclusive(self, path: str) -> PendingFile:
        """Like `create` in a local root, for a path that `check_new_file` has passed. It replaces nothing: if the path
        is taken by then, `PendingFile.commit` raises `FileExistsError`.
        """
        return PendingFile(_StagedUpload(self._backend, self._check(path), exclusive=True))

    def check_new_file(self, path: str) -> str:
        """Like `check_path`, and check that no directory is at the path and no file above it."""
        path = self._check(path)
        entry = self._backend.stat(path)
        if not path or (entry is not None and entry.is_directory):
            raise UnsafeName(f"{path!r} is a directory: name a file")
        # An object store would accept a file below a file, but no client could download both.
        parent = path
        while entry is None and (parent := parent.rpartition("/")[0]):
            if (entry := self._backend.stat(parent)) is not None and not entry.is_directory:
                raise UnsafeName(f"{path!r} lies below a file: name another path")
        return path

    def delete(self, path: str) -> bool:
        """Delete a file or a directory, if it exists. Return True if no request of that can still take effect."""
        if not (path := self._check(path)):
            raise UnsafeName("the artifact root itself cannot be deleted")
        return self._backend.delete(path)


class PendingFile:
    """An upload in progress."""

    def __init__(self, upload: _StagedUpload | StreamedUpload) -> None:
        self._upload = upload
        self._hash = hashlib.sha256()
        self._lock = threading.Lock()  # a cancelled request discards while its last call still runs in a thread

    def write(self, chunk: bytes | bytearray) -> None:
        """Append to the file."""
        with self._lock:
            self._upload.write(chunk)
            self._hash.update(chunk)

    @property
    def digest(self) -> str:
        """The digest of what has been written."""
        return f"sha256:{self._hash.hexdigest()}"

    def commit(self) -> str:
        """Make the file durable and visible, and return its digest."""
        with self._lock:
            self._upload.commit()
        return self.digest

    def discard(self) -> None:
        """Remove what is temporary. Call it after `commit` too."""
        with self._lock:
            self._upload.close()


class _StagedUpload:
    """An upload that is buffered in a temporary file."""

    def __init__(self, backend: _LocalFiles | _RemoteFiles, path: str, *, exclusive: bool = False) -> None:
        self._backend, self._path, self._exclusive = backend, path, exclusive
        self._staged = backend.stage(path)

    def write(self, chunk: bytes | bytearray) -> None:
        self._staged.file.write(chunk)

    def commit(self) -> None:
        self._backend.publish(self._staged, self._path, exclusive=self._exclusive)

    def close(self) -> None:
        self._staged.close()


class _LocalFiles:
    def __init__(self, root: str) -> None:
        self._root = root
        self._last_published: tuple[str, tuple[int, int] | None] = "", None
        """The path and the `_identify` of a file whose directories are all durable."""

    def _plain_path(self, path: str) -> str | None:
        """Return a path in the file system if it has no link below the root, which is resolved already."""
        if os.name != "posix":  # Windows has other kinds of links, and another separator
            return None
        plain = self._root.rstrip("/")
        for name in path.split("/") if path else ():
            if os.path.islink(plain := f"{plain}/{name}"):
                return None
        return plain

    def uri_of(self, path: str) -> str:
        return Path(self._plain_path(path) or os.path.realpath(os.path.join(self._root, path))).as_uri()

    def _resolve(self, path: str) -> str:
        if plain := self._plain_path(path):
            return plain
        real = os.path.realpath(os.path.join(self._root, path))
        if os.path.commonpath((self._root, real)) != self._root:
            raise UnsafeName(f"{path!r} is a symbolic link that leaves the artifact root")
        self._require_same_store(path, real)
        return real

    def _require_same_store(self, path: str, real: str) -> None:
        if leads_to_other_store(path, real.removeprefix(self._root).replace(os.sep, "/").lstrip("/")):
            raise UnsafeName(f"a symbolic link leads from {path!r} to the files of another store")

    def stat(self, path: str) -> Entry | None:
        real, name = self._resolve(path), path.rpartition("/")[2]
        try:
            status = os.stat(real)
        except (OSError, ValueError):
            return None
        if S_ISREG(status.st_mode):
            return Entry(name, status.st_size)
        return Entry(name, None) if S_ISDIR(status.st_mode) else None

    def entries(self, path: str) -> Iterator[Entry]:
        try:
            listing = os.scandir(self._resolve(path))
        except (FileNotFoundError, NotADirectoryError):
            return
        with listing:
            for item in listing:
                with suppress(UnsafeName, FileNotFoundError, UnicodeEncodeError):
                    item.name.encode()
                    if item.is_symlink():
                        self._resolve(join(path, item.name))
                    if item.is_dir() or item.is_file():
                        yield Entry(item.name, None if item.is_dir() else item.stat().st_size)

    def open(self, path: str) -> tuple[IO[bytes], int]:
        file = open(self._resolve(path), "rb")  # noqa: SIM115 - the caller closes it
        return file, os.fstat(file.fileno()).st_size

    def has_content(self, path: str, content: bytes | bytearray) -> bool:
        # Not resolved, which would slow every upload: no byte of the file is passed on.
        with suppress(OSError), open(os.path.join(self._root, path), "rb", buffering=0) as file:
            return file.read(len(content) + 1) == content
        return False

    def stage(self, path: str) -> AtomicFile:
        return create_file(self._resolve(path))

    def publish(self, staged: AtomicFile, path: str, *, exclusive: bool) -> None:
        staged.commit(exclusive=exclusive)
        directory, (sibling, identity) = os.path.dirname(staged.path), self._last_published
        # Any of the directories may be new, unless a file for which they were all flushed is still there.
        if identity and os.path.dirname(sibling) == directory and _identify(sibling) == identity:
            return
        identity = _identify(staged.path)
        while len(directory) > len(self._root):
            directory = os.path.dirname(directory)
            flush_path(directory)
        self._last_published = staged.path, identity

    def delete(self, path: str) -> bool:
        parent, _, name = path.rpartition("/")
        target = os.path.join(self._resolve(parent), name)  # a link is removed, not followed
        self._require_same_store(path, target)
        with suppress(FileNotFoundError, NotADirectoryError):
            if os.path.isdir(target) and not os.path.islink(target):
                shutil.rmtree(target)
            else:
                os.unlink(target)
        return True


def _identify(path: str) -> tuple[int, int] | None:
    """Return what tells a file from a later one at its path, or None if there is none."""
    with suppress(OSError):
        status = os.stat(path)
        return status.st_ino, status.st_ctime_ns
    return None


class _RemoteFiles:
    def __init__(self, uri: str) -> None:
        if is_web(uri):
            raise ContentError(f"the artifact root cannot be the web server {uri}: name a directory or an object store")
        self._source = Source(uri)
        self._source.filesystem()  # report a missing driver at startup

    def uri_of(self, path: str) -> str:
        return self._source.child(path).uri

    def stat(self, path: str) -> Entry | None:
        try:
            return _remote_entry(remote.stat(self._source.child(path)))
        except NoData:
            return None

    def entries(self, path: str) -> Iterator[Entry]:
        return map(_remote_entry, remote.list_directory(self._source.child(path)))

    def open(self, path: str) -> tuple[IO[bytes], int]:
        file = remote.RemoteReader(self._source.child(path))
        return cast("IO[bytes]", file), file.size

    def stage(self, _path: str) -> AtomicFile:
        # Never committed: only its temporary file is uploaded.
        return AtomicFile(os.path.join(tempfile.gettempdir(), secrets.token_hex(8)), mode=0o600)

    def publish(self, staged: AtomicFile, path: str, *, exclusive: bool) -> None:
        assert not exclusive, "not every object store can refuse to replace a file"
        staged.file.flush()
        remote.put_file(self._source.child(path), os.fspath(staged.temporary))

    def delete(self, path: str) -> bool:
        return remote.remove_tree(self._source.child(path))


def _remote_entry(info: remote.Info) -> Entry:
    name = info["name"].rstrip("/").rpartition("/")[2]
    return Entry(name, None if info["type"] == "directory" else int(info.get("size") or 0))
