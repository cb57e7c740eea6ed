"""Copying of the files of runs and logged models into the artifact root."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from synod.filestore.errors import ContentError, NoData, UnsafeName
from synod.filestore.listing import list_files
from synod.filestore.sources import Source, absolute_uri
from synod.metadata.mlflow.importer.job import ImportJob, is_name
from synod.metadata.mlflow.importer.moves import MovedFiles
from synod.metadata.model import Artifact
from synod.metadata.model.identifiers import PROXY
from synod.metadata.model.redaction import redact_urls
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.database import PREFIX
from synod.metadata.storage.file_paths import confined_directory
from synod.metadata.uploads.files import record_upload
from synod.metadata.uploads.locations import Locations, is_inside, proxied_path
from synod.metadata.uploads.manifests import complete_manifest

if TYPE_CHECKING:
    from synod.filestore.files import File


class _DirectoryNotFound(Exception):
    """A directory to copy does not exist. MLflow creates one only with its first file."""


class ArtifactCopier:
    """Copies directories of artifacts, if it is ``enabled``. A file that cannot be copied is reported."""

    def __init__(self, job: ImportJob, proxied_from: str, moves: MovedFiles, *, enabled: bool) -> None:
        self.moves = moves
        self._job = job
        self.enabled = enabled
        prefix = job.keys.prefix.decode()
        self.directory = confined_directory(prefix) if enabled and prefix != PREFIX else ""
        """Where the copies go. In a root that teams share, each reaches only its own directories."""
        self._theirs, self._ours = Locations(proxied_from), job.store.locations
        self._proxied_root = Source(absolute_uri(proxied_from)).path
        self._proxied_from = proxied_from
        self._proxied: Counter[bool] = Counter()
        """The proxied directories, by whether they exist."""

    async def copy(self, uri: str, path: str, is_wanted: Callable[[str], bool] = bool) -> tuple[str, list[File]]:
        """Copy the wanted files of a directory, by default all. Returns its URI from now on, and those files.

        It goes to ``path`` in `directory`, if all of it can be copied. Without that, a proxied one keeps its URI.
        """
        uri = self.moves.locate(uri)
        if not self.enabled or not uri:
            return self._keep(uri), []
        proxied = proxied_path(uri) is not None
        new_uri = uri if proxied and not self.directory else PROXY + self.directory + path
        origin, target = self._theirs.to_native(uri), self._ours.to_native(new_uri)
        if not origin or not target or self._theirs.escapes(uri) or self._ours.escapes(new_uri):
            problem = "they are at a kind of location that cannot be copied"
        elif proxied and self._proxied_root is not None and not os.path.isdir(self._proxied_root):  # noqa: ASYNC240 - one stat
            problem = f"there is no directory {self._proxied_from}; name the server's artifact destination"
        else:
            try:
                files, added = await asyncio.to_thread(_copy_directory, Source(origin), Source(target), is_wanted)
            except _DirectoryNotFound:
                if proxied:  # usually a run that logged no file
                    self._proxied[False] += 1
                    return uri, []
                problem = "not found, so nothing was logged or the files are on another machine; the URI stays"
            except (ContentError, OSError) as error:
                self._job.conflict(redact_urls(f"the files at {uri} were not all copied: {error}"))
                problem = "see the conflicts"
            else:
                self._proxied[True] += proxied
                self._job.count("files", added=added, there=len(files) - added)
                return new_uri, files
        self._job.report.left_out[f"directories of artifacts: {problem}"] += 1
        return self._keep(uri), []

    def _keep(self, uri: str) -> str:
        """Return the URI to store for files that stay where they are."""
        if (masked := redact_urls(uri)) != uri:
            self._job.report.left_out["passwords and signatures in the URIs of artifacts that were not copied"] += 1
        return masked

    async def read(self, uri: str, name: str, size_max: int) -> bytes:
        """Return a file of a directory, even if copying is not enabled. Raises `ContentError` or `OSError`."""
        uri = self.moves.locate(uri)
        with suppress(NoData, FileNotFoundError):
            return await asyncio.to_thread(_read_file, self._theirs, uri, name, size_max)
        if proxied_path(uri) is not None:  # the artifact root may be the old server's
            with suppress(NoData, FileNotFoundError):
                return await asyncio.to_thread(_read_file, self._ours, uri, name, size_max)
        raise NoData(f"it is not in {self._theirs.to_native(uri) or uri}")

    def finish(self) -> None:
        """Report it if no proxied directory was found at all, which suggests that they are somewhere else."""
        if self._proxied[False] and not self._proxied[True]:
            problem = f"none is in {self._proxied_from}; name the server's artifact destination"
            self._job.report.left_out[f"directories of artifacts: {problem}"] += self._proxied[False]

    async def record(self, run: int, uri: str, files: list[File]) -> None:
        """Record copied files as outputs of their run, as uploads through MLflow's API are."""
        known = await self._job.metadata.files(run) if files else {}
        for file in files:
            location = absolute_uri(Source(self._ours.to_native(uri)).child(file.name).uri)
            earlier = known.get(file.name)
            has_moved = earlier and self.directory and earlier.digest == file.digest and earlier.uri != location
            if is_name(file.name) and (earlier is None or has_moved):
                await record_upload(self._job.metadata, run, file.name, location, file.digest)

    async def record_manifest(self, version: Artifact) -> None:
        """Give a version whose files were copied a manifest of them."""
        if self.enabled and version.uri.endswith("/") and self._ours.to_mlflow(version.uri) != version.uri:
            try:
                await complete_manifest(self._job.backend, version.id, root_uri(self._job.store.artifacts))
            except (ContentError, OSError) as error:
                self._job.conflict(f"the model version {version.name} has no manifest: {error}")


def _copy_directory(origin: Source, target: Source, is_wanted: Callable[[str], bool]) -> tuple[list[File], int]:
    """Copy the files that the target lacks, and return all files and the number copied. Overwrites nothing."""
    from synod.filestore.digests import ProgressMeter, digest_file
    from synod.filestore.file_store import store_file

    if origin.path is not None and not os.path.exists(origin.path):
        raise _DirectoryNotFound
    try:
        names = list_files(origin, hidden=True).names
    except NoData:
        if origin.path is None:
            raise _DirectoryNotFound from None
        names = []
    files, added = [], 0
    for name in filter(is_wanted, names):
        source, copy = origin.child(name), target.child(name)
        for inner, outer in ((source.path, origin.path), (copy.path, target.path)):
            if inner is not None and outer is not None and not is_inside(inner, outer):
                raise UnsafeName(f"{inner} is a symbolic link that leaves its directory")
        added += not _exists(copy)
        with tempfile.NamedTemporaryFile() if source.path is None else nullcontext() as scratch:
            if scratch is not None:
                scratch.writelines(source.stream())
                scratch.flush()
                source = Source(scratch.name, path=scratch.name)
            files.append(digest_file(source, name, content_defined=False))
            store_file(source, copy, files[-1], ProgressMeter(None, 0), owned=False)
    return files, added


def _exists(file: Source) -> bool:
    try:
        file.size()
    except NoData:
        return False
    return True


def _read_file(locations: Locations, uri: str, name: str, size_max: int) -> bytes:
    if not (native := locations.to_native(uri)) or locations.escapes(uri):
        raise ContentError(f"{uri!r} is a kind of location that cannot be read")
    directory = Source(native)
    file = directory.child(name)
    if file.path is not None and directory.path is not None and not is_inside(file.path, directory.path):
        raise UnsafeName(f"{file.path} is a symbolic link that leaves its directory")
    if (file.size() or 0) > size_max:
        raise ContentError(f"it exceeds {size_max >> 20} MiB")
    return b"".join(file.stream())
