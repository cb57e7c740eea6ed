"""Recognizes the files of a data set's other versions in a directory, such as the one that they were published from.

No download wrote those files, so no receipt lists them. A file belongs to a version if it has the name and the digest
that the manifest gives. A download may take it away only if the store can give it back.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from synod.datasets.content.reading.fileset import FileSet
from synod.filestore.digests import for_each, matches
from synod.filestore.errors import AccessDenied, ContentError, NoData, Unavailable, WriteFailed
from synod.filestore.files import File
from synod.filestore.listing import abbreviate
from synod.filestore.sources import Source


class OtherVersion(NamedTuple):
    """Another version of the data set that is downloaded."""

    files: FileSet
    is_copy: bool
    """The store keeps its files. Otherwise it only points at them."""


class _Owner(NamedTuple):
    version: OtherVersion
    file: File

    @property
    def source(self) -> Source:
        return self.version.files.source(self.file)


def find_displaced(
    root: Path, versions: Sequence[OtherVersion], is_displaced: Callable[[str, bool], bool], downloaded: Container[File]
) -> dict[str, File]:
    """Return the files of other versions that a download removes from ``root``, or overwrites. Changes nothing.

    Args:
        is_displaced: says so of a name, given whether its version is a directory.
        downloaded: files, without their blocks, that earlier downloads wrote. They need no copy of a version that
            has never had one.

    Raises:
        WriteFailed: a version is read from one of the files, or the store has no intact copy of it.
    """
    owners = _find_owners(root, versions, is_displaced)

    def obstacle(name: str) -> str:
        file, path = owners[name][0].file, os.path.join(root, name)
        if reader := next((each for each in owners[name] if _is_at(each.source, path)), None):
            return f"{reader.version.files.label} is read from there"
        is_downloaded = File(name, file.size, file.digest) in downloaded
        if is_downloaded and not any(each.version.is_copy for each in owners[name]):
            return ""
        if any(map(_is_intact_copy, owners[name])):
            return ""
        return f"the store has no intact copy of that part of {owners[name][0].version.files.label}"

    names = sorted(owners)
    is_remote = not all(each.files.is_local for each in versions)
    reasons = dict(zip(names, for_each(obstacle, names, remote=is_remote), strict=True))
    if blocked := [name for name in names if reasons[name]]:
        raise WriteFailed(
            f"the download would remove or replace {abbreviate(blocked)} in {root}, but {reasons[blocked[0]]}. "
            "Nothing was changed: name another target"
        )
    return {name: owners[name][0].file for name in names}


def has_content(root: Path, file: File) -> bool:
    """Return True if a directory has a file with this name and digest."""
    path = os.path.join(root, file.name)
    return os.path.isfile(path) and os.path.getsize(path) == file.size and matches(Source(path, path=path), file)


def _find_owners(
    root: Path, versions: Sequence[OtherVersion], is_displaced: Callable[[str, bool], bool]
) -> dict[str, list[_Owner]]:
    """Return the versions that have each displaced file as it is in the directory."""
    owners: dict[str, list[_Owner]] = {}
    is_present: dict[tuple[str, str], bool] = {}
    for owner in _list_files(versions):
        file = owner.file
        if is_displaced(file.name, owner.version.files.is_directory):
            if (key := (file.name, file.digest)) not in is_present:
                parent = os.path.dirname(os.path.join(root, file.name))
                # A link to a directory leads to files that are not this directory's.
                is_present[key] = has_content(root, file) and os.path.realpath(parent) == parent
            if is_present[key]:
                owners.setdefault(file.name, []).append(owner)
    return owners


def _list_files(versions: Iterable[OtherVersion]) -> Iterator[_Owner]:
    for version in versions:
        try:
            files = version.files.read_manifest().files
        except Unavailable:
            raise
        except ContentError:
            continue  # its files count as the user's, and stay
        yield from (_Owner(version, file) for file in files)


def _is_at(source: Source, path: str) -> bool:
    return source.path is not None and os.path.realpath(source.path) == os.path.realpath(path)


def _is_intact_copy(owner: _Owner) -> bool:
    """Read a stored file, and not its cached blocks."""
    try:
        return owner.version.is_copy and matches(owner.source, owner.file)
    except (NoData, AccessDenied):
        return False
