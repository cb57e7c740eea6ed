"""Keeps an export to the files that its store may read, although the exporter may read more."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence

from synod.filestore.errors import Changed, ContentError, NoData
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import StoredFile, hash_file, list_stored_files
from synod.metadata.model import Artifact
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.storage.artifact_root import RootAccess
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_access import ForeignFileFinder, NamedFiles, StoreAccess, path_in
from synod.metadata.storage.file_paths import to_location
from synod.metadata.tracking.artifacts.tree_downloads import TreeSelection, with_digests


class AddressRefused(ContentError):
    """A record names files that its store may not read."""

    def __init__(self, uri: str) -> None:
        super().__init__(
            f"{to_location(uri)} is not among this store's files, so it is not exported. If the server is to get it, "
            "name its directory with --include"
        )


class AllowedFiles:
    """Checks the addresses of one export. Methods raise `ContentError`."""

    def __init__(self, db: Database, root: RootAccess, included: Sequence[str]) -> None:
        self._root, self._options = root
        self._access = StoreAccess(db.keys.prefix.decode(), included)
        self._foreign = ForeignFileFinder(db, self._access)

    async def require_directory(self, directory: Source) -> None:
        """Raise `AddressRefused` unless a run's directory may be listed."""
        if not await asyncio.to_thread(self._access.may_read, directory, self._root):
            raise AddressRefused(directory.uri)

    async def check_artifact(self, artifact: Artifact) -> Artifact:
        """Return an artifact that may be downloaded, with a manifest of the files that were checked."""
        if not artifact.uri:
            return artifact
        checked, files = await asyncio.to_thread(self._list, artifact)
        if foreign := await self._find_foreign(artifact.uri, [file.source for file in files]):
            raise AddressRefused(min(foreign))
        return checked

    async def check_selection(self, selection: TreeSelection) -> tuple[TreeSelection, list[str]]:
        """Return the part of a run's files that may be downloaded, and why the others may not."""
        logged, problems = [], []
        for artifact in selection.logged:
            try:
                logged.append(await self.check_artifact(artifact))
            except ContentError as error:
                problems.append(str(error))
        files = list(selection.unrecorded.values())
        refused = await asyncio.to_thread(
            lambda: {file.uri for file in files if not self._access.may_read(file, self._root)}
        )
        for file in files[:1]:  # they are all in the run's directory
            refused |= await self._find_foreign(file.uri, files)
        unrecorded = {name: file for name, file in selection.unrecorded.items() if file.uri not in refused}
        problems += [str(AddressRefused(uri)) for uri in sorted(refused)]
        return selection._replace(logged=logged, unrecorded=unrecorded), problems

    async def _find_foreign(self, uri: str, files: Sequence[Source]) -> set[str]:
        root = next((each for each in self._access.included if path_in(each, uri) is not None), self._root)
        return await self._foreign.find([NamedFiles(uri, root, files)])

    def _list(self, artifact: Artifact) -> tuple[Artifact, list[StoredFile]]:
        access, top = self._access, Source(artifact.uri.removesuffix("/"), self._options)
        # Nothing is opened, or even listed, at an address that only a known digest could admit and that has none.
        if not (access.may_read(top, self._root) or (artifact.digest and access.may_read_known(top))):
            raise AddressRefused(artifact.uri)
        checked = with_digests(artifact, self._options)
        try:
            files = [file for file in list_stored_files(checked, self._options) if not file.is_manifest]
        except NoData:
            if lists_files(checked):
                raise
            files = []  # the download reports it
        if not files and re.search(r"[*?[]", to_location(artifact.uri).removeprefix(to_location(self._root))):
            raise AddressRefused(artifact.uri)  # the download would expand these wildcards
        for file in files:
            if access.may_read(file.source, self._root):
                continue
            # The digests that `with_digests` has just computed prove nothing about the writer.
            if not (artifact.digest and file.digest and access.may_read_known(file.source)):
                raise AddressRefused(file.source.uri)
            if hash_file(file.source) != file.digest:
                raise Changed(f"{file.source.uri} does not match its digest")
        return checked, files
