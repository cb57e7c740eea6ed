"""The facade's methods that relocate and verify files. Each imports its implementation when it is called."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypeAlias

from synod.metadata.backend import Backend
from synod.metadata.model.arguments import as_text, path_to_text
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.addresses import root_uri

if TYPE_CHECKING:
    from synod.metadata.maintenance.file_check import FileReport
    from synod.metadata.maintenance.relocation import RelocationReport

Location: TypeAlias = str | os.PathLike[str]


class FileMaintenance:
    """Operations on all files of one store."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def relocate(
        self,
        old: Location,
        new: Location,
        *,
        dry_run: bool = False,
        force: bool = False,
        storage_options: Mapping[str, Any] | None = None,
    ) -> RelocationReport:
        """Record that the files below the directory or URL ``old`` are now below ``new``. It moves no file.

        An artifact whose files are not at the new location keeps its address and is reported, unless ``force`` is set.
        Repeat the call to continue after an interruption.
        """
        from synod.metadata.maintenance.relocation import Relocation

        return await Relocation(self._backend, old, new).run(dry_run=dry_run, force=force, options=storage_options)

    async def check_files(
        self,
        *,
        at: int | None = None,
        artifacts: Location | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> FileReport:
        """Read every file that was logged or published, or that an artifact names in the root, and verify it."""
        from synod.metadata.maintenance.file_check import check_files

        db = self._backend.db
        return await check_files(db, at=at, artifacts=artifacts and to_root(artifacts), storage_options=storage_options)


def to_root(location: Location | None) -> str:
    """Return the URI of an artifact root that a caller named, or of the default one."""
    text = "" if location is None else as_text("an artifact root", path_to_text(location))
    if "\0" in text or (root := root_uri(text)).lower().startswith(("http:", "https:")):
        raise InvalidValue(f"an artifact root is a directory or an object store, not {text or root!r}")
    return root
