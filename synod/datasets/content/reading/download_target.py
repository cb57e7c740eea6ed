"""The directory that receives a download, and the rules for what is in it already.

A directory in the cache holds the version and nothing else. In a user's directory, a *receipt* lists the files that
downloads wrote. Only those and the files of a data set's `other_versions` are ever deleted, and only if they are
unmodified. So that the directory gains no file, the receipt is in the cache and, where it fits, in an extended
attribute of the directory, which outlasts the cache.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import os
import re
import shutil
import socket
import sys
import tempfile
import time
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from replica.files.file_locks import lock_if_supported
from replica.text.asset_names import split_name, without_version
from synod.datasets.content.cache import Cache
from synod.datasets.content.reading.fileset import FileSet
from synod.datasets.content.reading.other_versions import OtherVersion, find_displaced, has_content
from synod.filestore.errors import UnsafeName, WriteFailed
from synod.filestore.file_store import set_executable
from synod.filestore.files import File
from synod.filestore.listing import RESERVED_PREFIX, abbreviate, check_name

RECEIPT_ATTRIBUTE: Final = "user.synod.receipt.1"
STAGING_PREFIX: Final = f"{RESERVED_PREFIX}download-"
STAGING_AGE_MAX_S: Final = 24 * 3600
"""A staging directory that was not written for this long is assumed to belong to a killed process."""

_INCIDENTAL: Final = re.compile(
    r"(^|/)(\.|(readme|licen[cs]e|copying|notice)([-_][\w-]+|([-_.][\w.-]+)?\.(adoc|html|markdown|md|rst|txt))?$)",
    re.IGNORECASE,
)
"""READMEs, licences and dotfiles: unrelated directories share these names."""

_log = logging.getLogger("synod.datasets")


class ReceiptEntry(msgspec.Struct, frozen=True, array_like=True):
    """A file that a download wrote."""

    series: str
    """What all versions of its artifact have in common, such as the name of a model."""
    in_directory: bool
    name: str
    size: int
    digest: str
    modified_s: int = 0
    """0 until the download has ended."""


def is_receipt(note: bytes) -> bool:
    """Return True for a note in the cache that is a receipt, which cannot be computed again."""
    return bool(_decode_receipt(note))


def _decode_receipt(encoded: bytes) -> list[ReceiptEntry]:
    try:
        entries = msgspec.json.decode(zlib.decompress(encoded), type=list[ReceiptEntry])
        return [_upgrade(each) for each in entries if check_name(each.name)]
    except (zlib.error, msgspec.DecodeError, UnsafeName):
        return []  # every file then counts as the user's


def cached_download(cache: Cache, stored: FileSet) -> Path:
    """Return the directory in the cache that receives an artifact's files."""
    # All that `CacheTarget` compares, so that no other manifest replaces files that a process is using.
    files = [(file.name, file.size, file.digest, file.executable) for file in stored.manifest.files]
    identity = ascii((stored.is_directory, files))
    return cache.folder.resolve() / "downloads" / hashlib.sha256(identity.encode()).hexdigest()[:32]


class CacheTarget:
    """The directory of one version in the cache."""

    replaces_files = False

    def __init__(self, root: Path, files: Sequence[File]) -> None:
        self.root, self.staging_parent, self._files = root, root.parent, files

    def plan(self) -> list[File]:
        """Remove whatever is not part of the version, and return the files to fetch."""
        names = {file.name for file in self._files}
        directories = _parents(names)
        for name, entry in _walk(self.root):
            with suppress(FileNotFoundError):  # a process on another host does the same
                if entry.is_dir(follow_symlinks=False):
                    if name not in directories:
                        os.rmdir(entry)
                # NFS keeps a replaced file under such a name while it is open.
                elif (name not in names or entry.is_symlink()) and not entry.name.startswith(".nfs"):
                    os.unlink(entry)
        return [file for file in self._files if not has_content(self.root, file)]

    def prepare(self) -> None:
        """Do nothing: no other version is here."""

    def finish(self) -> None:
        """Restore the executable bits."""
        for file in self._files:
            set_executable(self.root / file.name, executable=file.executable)


class UserTarget:
    """A directory that the user named, which may hold earlier downloads and the user's own files."""

    def __init__(
        self,
        root: Path,
        files: Sequence[File],
        cache: Cache,
        series: str,
        *,
        directory: bool,
        others: Sequence[OtherVersion] = (),
    ) -> None:
        self.root = self.staging_parent = root
        self.replaces_files = False
        """Set by `plan`. If so, nothing may change until all files have been fetched."""
        self._files = {file.name: file for file in files}
        self._cache, self._series, self._directory = cache, series, directory
        self._others = others
        self._displaced: dict[str, File] = {}
        """The files of other versions that go, although no download wrote them."""
        self._receipt: list[ReceiptEntry] = []
        self._missing: set[str] = set()
        self._superseded: set[str] = set()
        self._obsolete: set[str] = set()
        self._written: set[str] = set()

    def plan(self) -> list[File]:
        """Return the files to fetch, and change nothing. Raises `UnsafeName` and `WriteFailed`."""
        root = self.root
        for parent in _parents(self._files):
            if not Path(os.path.realpath(root / parent)).is_relative_to(root):
                raise UnsafeName(
                    f"{parent} in {root} is a symbolic link that leaves the directory: name another target"
                )
        self._missing = {name for name, file in self._files.items() if not has_content(root, file)}
        self._receipt = [entry for entry in self._read_receipt() if os.path.lexists(root / entry.name)]
        self._written = self._missing | {entry.name for entry in self._receipt if entry.name in self._files}
        # A directory of another name is superseded too if this one overwrites it, as step-200 does step-100.
        overwritten = {
            entry.series
            for entry in self._receipt
            if entry.in_directory and entry.name in self._missing and not _INCIDENTAL.search(entry.name)
        }
        series = {self._series} | (overwritten if self._directory else set())
        earlier = {
            entry for entry in self._receipt if entry.series in series and (entry.in_directory or self._directory)
        }
        needed = self._files.keys() | {entry.name for entry in self._receipt if entry not in earlier}
        self._superseded = {entry.name for entry in earlier} - needed
        self._obsolete = {entry.name for entry in earlier if entry.name not in needed and self._is_unmodified(entry)}
        self._plan_displaced(needed)
        self._check_conflicts()
        self.replaces_files = bool(self._obsolete) or any(os.path.lexists(root / name) for name in self._missing)
        return [file for name, file in self._files.items() if name in self._missing]

    def _plan_displaced(self, needed: set[str]) -> None:
        """Find the files of other versions. Only a directory takes the place of a whole directory."""

        def is_displaced(name: str, in_directory: bool) -> bool:
            is_superseded = name in self._obsolete or (in_directory and self._directory and name not in needed)
            return is_superseded or name in self._missing

        downloaded = {File(entry.name, entry.size, entry.digest) for entry in self._receipt}
        found = find_displaced(self.root, self._others, is_displaced, downloaded)
        self._displaced = {name: file for name, file in found.items() if name not in self._obsolete}
        self._obsolete |= self._displaced.keys() - self._missing

    def _check_conflicts(self) -> None:
        """Raise `WriteFailed` if the user has a file where the version has a directory, or the reverse."""
        root = self.root
        conflicts = {
            name for name in _parents(self._missing) if os.path.lexists(root / name) and not (root / name).is_dir()
        }
        for name in self._missing:
            if (root / name).is_dir():
                inside = {f"{name}/{inner}" for inner, _ in _walk(root / name)}
                conflicts |= {name, *inside} - _parents(self._obsolete)
        if names := sorted(conflicts - self._obsolete):
            raise WriteFailed(f"in {root}, {abbreviate(names)} is in the way. Nothing was changed: name another target")

    def prepare(self) -> None:
        """Remove the earlier version, and rename the user's files that would be overwritten."""
        unedited = {
            entry.name
            for entry in self._read_receipt()
            if entry.name in self._missing and has_content(self.root, File(entry.name, entry.size, entry.digest))
        }
        displaced = {name for name, file in self._displaced.items() if has_content(self.root, file)}
        self._obsolete -= self._displaced.keys() - displaced  # edited during the download
        if removed := sorted(displaced & self._obsolete):
            _log.warning("the download removes files of other versions from %s: %s", self.root, abbreviate(removed))
        for name in self._missing - unedited - displaced:
            path = self.root / name
            if path.is_file() and not has_content(self.root, self._files[name]):
                backups = (f"{path}.~{number}~" for number in itertools.count(1))
                path.rename(backup := next(itertools.filterfalse(os.path.lexists, backups)))
                _log.warning("the download replaces %s; your file is kept as %s", path, backup)
        # Before any file is in place, so that the next download can clean up after a killed one.
        self._write_receipt([*self._receipt, *map(self._entry, self._missing)])
        for name in self._obsolete:
            (self.root / name).unlink(missing_ok=True)
        for name in sorted(_parents(self._obsolete) - _parents(self._files), reverse=True):
            with suppress(OSError):
                (self.root / name).rmdir()
        if modified := sorted(self._superseded - self._obsolete):
            _log.warning("%s keeps modified files of an earlier version: %s", self.root, abbreviate(modified))

    def finish(self) -> None:
        """Restore the executable bits, and complete the receipt."""
        for name, file in self._files.items():
            if (file.executable or name in self._written) and not (self.root / name).is_symlink():
                set_executable(self.root / name, executable=file.executable)
        gone = self._superseded | self._missing
        others = [
            entry
            for entry in self._receipt
            if entry.name not in gone and not (entry.series == self._series and entry.name in self._files)
        ]
        written = [self._entry(name, int((self.root / name).stat().st_mtime)) for name in sorted(self._written)]
        self._write_receipt(others + written)

    def _entry(self, name: str, modified_s: int = 0) -> ReceiptEntry:
        file = self._files[name]
        return ReceiptEntry(self._series, self._directory, name, file.size, file.digest, modified_s)

    def _is_unmodified(self, entry: ReceiptEntry) -> bool:
        path = self.root / entry.name
        with suppress(FileNotFoundError):
            if os.path.realpath(path) == str(path) and entry.modified_s in {0, int(path.stat().st_mtime)}:
                return has_content(self.root, File(entry.name, entry.size, entry.digest))
        return False

    def _read_receipt(self) -> list[ReceiptEntry]:
        encoded = self._cache.note(f"{RECEIPT_ATTRIBUTE} {self.root}") or b""
        if sys.platform == "linux":
            with suppress(OSError):
                encoded = os.getxattr(self.root, RECEIPT_ATTRIBUTE)
        return _decode_receipt(encoded)

    def _write_receipt(self, entries: list[ReceiptEntry]) -> None:
        encoded = zlib.compress(msgspec.json.encode(entries))
        if sys.platform == "linux":
            try:
                os.setxattr(self.root, RECEIPT_ATTRIBUTE, encoded)
            except OSError:
                with suppress(OSError):
                    os.removexattr(self.root, RECEIPT_ATTRIBUTE)
        try:
            self._cache.keep_note(f"{RECEIPT_ATTRIBUTE} {self.root}", encoded)
        except OSError as error:
            _log.warning("cannot record the download in the cache: %s", error)


def _upgrade(entry: ReceiptEntry) -> ReceiptEntry:
    """Up to release 0.10.0, a series lacked only a model's version, and kept that of a data set or a draft."""
    is_current = split_name(entry.series).suffix.isdecimal()  # the name of a model may end in @3 itself
    return entry if is_current else replace(entry, series=without_version(entry.series))


@contextmanager
def staging_directory(parent: Path) -> Iterator[Path]:
    """Yield a temporary directory for incomplete files, and remove those that killed processes have left."""
    parent.mkdir(parents=True, exist_ok=True)
    prefix = f"{STAGING_PREFIX}{hashlib.sha256(socket.gethostname().encode()).hexdigest()[:8]}-"
    for other in parent.glob(f"{STAGING_PREFIX}*"):
        with suppress(OSError):
            if _is_abandoned(other, same_host=other.name.startswith(prefix)):
                shutil.rmtree(other)
    with (
        tempfile.TemporaryDirectory(prefix=prefix, dir=parent, ignore_cleanup_errors=True) as directory,
        open(os.path.join(directory, "lock"), "wb", buffering=0) as lock,
    ):
        if lock_if_supported(lock.fileno(), wait=True):
            lock.write(b"locked")
        yield Path(directory)


def _is_abandoned(staging: Path, *, same_host: bool) -> bool:
    if time.time() - max(path.stat().st_mtime for path in (staging, *staging.iterdir())) > STAGING_AGE_MAX_S:
        return True
    with (staging / "lock").open("r+b") as lock:  # another host's lock may be invisible here
        return same_host and bool(lock.read()) and lock_if_supported(lock.fileno())


def _parents(names: Iterable[str]) -> set[str]:
    """Return all directories above some relative paths."""
    parents: set[str] = set()
    for name in names:
        parent = name
        while (parent := parent.rpartition("/")[0]) and parent not in parents:
            parents.add(parent)
    return parents


def _walk(directory: Path, prefix: str = "") -> Iterator[tuple[str, os.DirEntry[str]]]:
    """Yield the entries below a directory with their relative paths, children first. Follows no links."""
    try:
        entries = list(os.scandir(directory))
    except FileNotFoundError:
        return
    for entry in entries:
        if entry.is_dir(follow_symlinks=False):
            yield from _walk(Path(entry), f"{prefix}{entry.name}/")
        yield prefix + entry.name, entry
