"""The files of a new version: where the bytes of each are, and how they get into the version's own directory."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from synod.datasets.content.reading.fileset import FileSet
from synod.filestore.digests import ProgressMeter
from synod.filestore.errors import ContentError
from synod.filestore.file_store import for_each_durably, store_file
from synod.filestore.files import File
from synod.filestore.listing import check_name, path_order
from synod.filestore.reuse import reuse_file
from synod.filestore.sources import Source


class LastVersion(NamedTuple):
    """The files of the version that a new one follows."""

    files: FileSet
    is_reusable: bool
    """They are a copy in the storage that receives the new version, so nothing rewrites them."""
    is_extended: bool
    """The new version has them too, except those that a given file replaces."""
    created_ms: int
    """Its files had been stored by then."""


class VersionFiles:
    """The files that were given at ``origin``, which is a directory or one file, and those that are carried over."""

    def __init__(self, origin: Source, given: Sequence[File], last: LastVersion | None, *, directory: bool) -> None:
        self._origin, self._last, self._is_origin_directory = origin, last, directory
        self._given = {file.name for file in given}
        self.files = tuple(given)
        self.is_directory = directory
        if last is not None and last.is_extended:
            carried = [file for file in last.files.manifest.files if file.name not in self._given]
            self.files = tuple(sorted([*carried, *given], key=lambda file: path_order(check_name(file.name))))
            self.is_directory = True
            _require_tree(self.files, last.files.label)

    def source(self, file: File) -> Source:
        """Return where a file is read before it is stored."""
        if self._last is not None and file.name not in self._given:
            return self._last.files.source(file)
        return self._origin.child(file.name) if self._is_origin_directory else self._origin

    def store(self, target: Source, meter: ProgressMeter) -> None:
        """Copy the files to a directory, or the only file to ``target`` itself. Raises as `store_file`."""
        reusable = self._reusable()

        def store_one(file: File, fsync: bool) -> None:
            place = target.child(file.name) if self.is_directory else target
            last, stored = self._last, reusable.get((file.digest, file.executable))
            if (
                last
                and stored
                and reuse_file(last.files.source(stored), place, file, verified_ms=last.created_ms, fsync=fsync)
            ):
                meter.add(file.size)
            else:
                store_file(self.source(file), place, file, meter, owned=False, fsync=fsync)

        for_each_durably(store_one, self.files, target)

    def _reusable(self) -> dict[tuple[str, bool], File]:
        """Return the last version's files by content, so that a renamed file is found too. Links share their mode."""
        if self._last is None or not self._last.is_reusable:
            return {}
        try:
            return {(file.digest, file.executable): file for file in self._last.files.manifest.files}
        except ContentError:  # a damaged version does not prevent the next one
            return {}


def _require_tree(files: Sequence[File], label: str) -> None:
    """Raise `ContentError` if one name is both a file and a directory. In `path_order`, such names are adjacent."""
    for file, following in pairwise(files):
        if following.name.startswith(f"{file.name}/"):
            raise ContentError(
                f"together with the files of {label}, {file.name} would be both a file and a directory. "
                "Nothing was published: rename it"
            )
