"""Recursive listing of local and remote directories, and validation of relative file names."""

from __future__ import annotations

import errno
import os
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from replica.files.atomic_files import TEMPORARY_PREFIX
from synod.filestore.errors import AccessDenied, ContentError, NoData, TooManyParts, UnsafeName
from synod.filestore.remote import find_files
from synod.filestore.sources import Source

FILES_MAX: Final = 1_000_000

RESERVED_PREFIX: Final = TEMPORARY_PREFIX
"""Manifests and temporary files have such names; they are never part of the data."""


@dataclass(slots=True)
class Listing:
    """The result of `list_files`."""

    names: list[str] = field(default_factory=list)
    """Relative paths, sorted by their components."""
    size: int = 0
    warnings: list[str] = field(default_factory=list)
    largest: int = 0
    """The size of the largest remote file."""


def check_name(name: str) -> str:
    """Return a relative path that stays inside its directory. Raises `UnsafeName`."""
    framed = f"/{name}/"
    if "//" in framed or "/../" in framed or "/./" in framed or "\0" in name:
        raise UnsafeName(f"{name!r} is not a relative path inside its directory: use a name such as plots/loss.png")
    if not name.isascii():
        try:
            name.encode()
        except UnicodeEncodeError:
            raise UnsafeName(f"the name {name!a} is not valid UTF-8: rename the file") from None
    return name


def abbreviate(names: Sequence[str], limit: int = 5) -> str:
    """Format the first few names for a message."""
    return ", ".join(names[:limit]) + (f" and {len(names) - limit:,} more" if len(names) > limit else "")


def list_files(directory: Source, *, hidden: bool) -> Listing:
    """List a directory recursively, following symbolic links. Broken links and special files give a warning.

    Names that begin with a dot are skipped unless ``hidden`` is set.

    Raises:
        ContentError: symbolic links form a cycle. Also `NoData`, `AccessDenied`, `TooManyParts` and `UnsafeName`.
    """
    ignored = RESERVED_PREFIX if hidden else "."
    try:
        listing = _list_remote(directory, ignored) if directory.path is None else _list_local(directory.path, ignored)
    except PermissionError as error:
        raise AccessDenied(f"access to {error.filename or directory.uri} is denied: check its permissions") from None
    if not listing.names:
        raise NoData("; ".join([f"there is no file in {directory.path or directory.uri}", *listing.warnings]))
    listing.names.sort(key=path_order)
    return listing


def path_order(name: str) -> str:
    """Return the key that sorts relative paths by their components."""
    return name.replace("/", "\0")


def _list_local(root: str, ignored: str) -> Listing:
    listing, directories = Listing(), 0
    skipped: dict[str, list[str]] = {"broken symbolic links": [], "sockets, pipes and devices": []}
    top = os.path.realpath(root)
    pending: list[tuple[str, str, tuple[str, ...]]] = [(top, "", (top,))]
    while pending:
        path, prefix, ancestors = pending.pop()
        with os.scandir(path) as entries:
            for entry in entries:
                if entry.name.startswith(ignored):
                    continue
                name = check_name(prefix + entry.name)
                try:
                    size = entry.stat().st_size
                except OSError as error:
                    if error.errno == errno.ELOOP:
                        raise _cycle_error(root, name) from None
                    if error.errno not in {errno.ENOENT, errno.ENOTDIR}:
                        raise
                    skipped["broken symbolic links"].append(name)
                    continue
                if entry.is_file():
                    listing.names.append(name)
                    listing.size += size
                elif entry.is_dir():
                    real = os.path.realpath(entry.path) if entry.is_symlink() else entry.path
                    if any(f"{each}/".startswith(f"{real.rstrip('/')}/") for each in ancestors):
                        raise _cycle_error(root, name)
                    pending.append((real, f"{name}/", (*ancestors, real)))
                    directories += 1
                else:
                    skipped["sockets, pipes and devices"].append(name)
                _check_count(max(len(listing.names), directories), root)
    listing.warnings = [
        f"{what} were left out: {abbreviate(sorted(names))}" for what, names in skipped.items() if names
    ]
    return listing


def _list_remote(directory: Source, ignored: str) -> Listing:
    listing = Listing()
    for name, info in find_files(directory).items():
        if name and f"/{ignored}" not in f"/{name}":
            listing.names.append(check_name(name))
            listing.size += info.get("size") or 0
            listing.largest = max(listing.largest, info.get("size") or 0)
    _check_count(len(listing.names), directory.uri)
    return listing


def _check_count(count: int, where: str) -> None:
    if count > FILES_MAX:
        raise TooManyParts(f"{where} has more than {FILES_MAX:,} files, the limit of a version: pack them together")


def _cycle_error(root: str, name: str) -> ContentError:
    return ContentError(f"the symbolic link {name} in {root} forms a cycle: remove it. Nothing was stored")
