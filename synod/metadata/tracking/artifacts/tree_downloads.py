"""Finds the files to download for a path of a run's tree, which may lie in several uploads of either API."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote

from msgspec.structs import replace

from synod.metadata.assets.file_tree import (
    LOWEST,
    Layer,
    is_within,
    merge_layers,
    overlap,
    stack_layers,
    to_layer,
    visible_layers,
)
from synod.metadata.backend import BackendOwner
from synod.metadata.legacy.mounted_versions import find_mounting_run
from synod.metadata.maintenance.space.released import read_deleted
from synod.metadata.model import (
    DETAILS_PROPERTY,
    FILE_TYPE,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    PURGED,
    AnyObject,
    Artifact,
    Execution,
)
from synod.metadata.model.errors import NotFound
from synod.metadata.model.identifiers import PROXY
from synod.metadata.objects.file_registry import MANIFEST, lists_files, path_of
from synod.metadata.runs.lifecycle.run_directories import read_run_directory
from synod.metadata.runs.lifecycle.stored_runs import StoredRuns
from synod.metadata.storage.keys import EdgeCode

if TYPE_CHECKING:
    from synod.filestore.files import File
    from synod.filestore.sources import Source


class TreeSelection(NamedTuple):
    """A file or directory of a run's tree that is not exactly one artifact."""

    id: int
    """Of the run, or of the version that names this path as its source."""
    label: str
    path: str
    logged: list[Artifact]
    """The visible artifacts that overlap the path."""
    unrecorded: dict[str, Source]
    """The files without an artifact, by their names in the tree."""


class TreeSelector:
    """Selects from the trees of runs at a revision, given the artifact root and the options that reach it."""

    def __init__(self, metadata: BackendOwner, revision: int, root: str, options: Mapping[str, Any] | None) -> None:
        self.may_list: Callable[[Source], Awaitable[bool]] | None = None
        """Says whether a run's directory is searched for files, if the caller acts for the store and not for itself."""
        self._metadata, self._backend, self._revision = metadata, metadata.backend, revision
        self._root, self._options = root, options

    async def of_run(self, run: AnyObject, name: str | None) -> Artifact | TreeSelection:
        """Select a file or directory; ``"."`` is the whole tree. Raises `NotFound`."""
        uploads = await StoredRuns(self._backend).uploads(run, at=self._revision)
        files = {each.name or "": each for each in uploads}
        if name is not None:
            path = name if name in files else "/".join(part for part in name.split("/") if part not in {"", "."})
            logged = _visible(uploads, path)
            if [file.name for file in logged] == [path]:
                return logged[0]
            is_relative = ".." not in path.split("/")
            unrecorded = await self._unrecorded(run, path, files) if isinstance(run, Execution) and is_relative else {}
            selection = TreeSelection(run.id, path or run.label, path, logged, unrecorded)
            if unrecorded or any(is_within(file.name or "", path) for file in logged):
                return selection
            if logged and (await asyncio.to_thread(list_selection, selection, self._options))[0]:
                return selection
            if path in files:  # a later file or directory hides it in the tree
                return files[path]
        known = ", ".join(list(files)[:20]) or "none"
        hint = await self._models_hint(run)
        problem = (
            "is no model or data set: name one of its files, or '.' for all"
            if name is None
            else f"has no file called {name!r}"
        )
        raise NotFound(f"{run.label} {problem} (available: {known}){hint}")

    async def _models_hint(self, run: AnyObject) -> str:
        """Name a run's last models, which are not in its tree."""
        outputs = await self._backend.reader.neighbours(run, EdgeCode.OUTPUTS, self._revision, Artifact)
        models = [each for each in outputs if each.type in {MODEL_TYPE, LOGGED_MODEL_TYPE} and each.state != PURGED]
        refs = [repr(each.name) if each.type == MODEL_TYPE else f"{each.id} ({each.name})" for each in models[-20:]]
        return f". Download its models without naming the run: {', '.join(refs)}" if refs else ""

    async def of_artifact(self, artifact: Artifact) -> Artifact | TreeSelection:
        """Select an artifact's files. A version without a manifest has whatever its run has at its source."""
        run, source = await find_mounting_run(self._backend.db, artifact, self._revision), path_of(artifact)
        if run is None or source is None:
            return artifact
        uploads = await StoredRuns(self._backend).uploads(run, at=self._revision)
        unrecorded = await self._unrecorded(run, source.inner, {each.name or "" for each in uploads})
        logged = _visible(uploads, source.inner)
        return TreeSelection(artifact.id, artifact.name or artifact.label, source.inner, logged, unrecorded)

    async def _unrecorded(self, run: Execution, path: str, files: Container[str]) -> dict[str, Source]:
        """List the files at a path of the run's directory that no artifact has, as after an import."""
        from synod.filestore.drivers import is_chained
        from synod.filestore.errors import ContentError, Unavailable
        from synod.filestore.sources import Source, is_web

        uri, _, is_layer = await read_run_directory(self._backend, run, self._revision)
        if not is_layer or ".." in unquote(uri).split("/") or is_chained(uri) or is_web(uri):
            return {}
        if not uri.startswith(PROXY):
            is_location = re.match(r"/|file:/|\w+://", uri)
            return await self._list_unrecorded(Source(uri, self._options), path, files) if is_location else {}
        inner = unquote(uri.removeprefix(PROXY)).strip("/")
        found = await self._list_unrecorded(Source(self._root, self._options).child(inner), path, files)
        recorded = await self._backend.db.artifact_root.recorded(refresh=False)
        if found or recorded is None or recorded.root == self._root:
            return found
        # MLflow's uploads are in the recorded root. This client's root may be a copy of that, or only its own.
        try:
            return await self._list_unrecorded(Source(recorded.root, self._options).child(inner), path, files)
        except (ContentError, OSError, ImportError) as error:
            raise Unavailable(
                f"the store's artifact root cannot be listed, so files of {run.label} could be left out: {error}. "
                "Nothing was downloaded. Make that root reachable, or name each file"
            ) from error

    async def _list_unrecorded(self, directory: Source, path: str, files: Container[str]) -> dict[str, Source]:
        from synod.filestore.errors import AccessDenied

        if self.may_list is not None and not await self.may_list(directory):
            return {}
        try:
            names = await asyncio.to_thread(_list_names, directory, path)
        except AccessDenied:
            if directory.console is None:
                raise
            return {}  # as in a shared root: the directory is not the team's, so its uploads were stored elsewhere
        if not (names := [name for name in names if name not in files]):
            return {}
        is_deleted = await read_deleted(self._metadata, directory.uri, self._revision)
        return {name: directory.child(name) for name in names if not is_deleted(name)}


def _visible(uploads: Iterable[Artifact], path: str) -> list[Artifact]:
    listed = list(uploads)
    layers = dict(zip(stack_layers([to_layer(each) for each in listed]), listed, strict=True))
    return [layers[layer] for layer in visible_layers(layers) if overlap(layer.name, path)]


def _list_names(directory: Source, path: str) -> list[str]:
    from synod.filestore.errors import NoData
    from synod.filestore.listing import list_files
    from synod.metadata.assets.stored_files import stat

    top = directory.child(path) if path else directory
    with suppress(NoData):
        if stat(top)["type"] == "file":
            return [path]
        return [f"{path}/{name}".lstrip("/") for name in list_files(top, hidden=True).names]
    return []


def list_selection(
    selection: TreeSelection, options: Mapping[str, Any] | None
) -> tuple[dict[str, File], dict[str, Source]]:
    """Return the files of a selection and their sources, by name; a single file has an empty one. Blocks."""
    from synod.datasets.content.cache import Cache
    from synod.datasets.content.reading.fileset import FileSet
    from synod.filestore.digests import digest_file, for_each
    from synod.filestore.sources import Source

    cache = Cache()

    def list_logged(artifact: Artifact) -> tuple[Layer, tuple[File, ...]]:
        if not artifact.uri.endswith("/") and not is_within(artifact.name or "", selection.path):
            return to_layer(artifact), ()  # nothing lies below a file
        found = with_digests(artifact, options)
        files = FileSet(found.uri, found.digest, found.custom, label=found.label, cache=cache, storage_options=options)
        return to_layer(found), files.manifest.files

    def list_unrecorded(name: str) -> tuple[Layer, tuple[File, ...]]:
        file = digest_file(selection.unrecorded[name], name, content_defined=False, cache=cache)
        return Layer(name, LOWEST, "a file"), (file,)

    logged = [artifact for artifact in selection.logged if artifact.uri]
    is_remote = any(Source(artifact.uri, options).path is None for artifact in logged[:1])
    contents = for_each(list_logged, logged, remote=is_remote) + list(map(list_unrecorded, selection.unrecorded))
    files, sources = {}, {}
    for name, (file, layer, inner) in merge_layers(selection.path, contents).items():
        top = selection.unrecorded[layer.name] if layer.order == LOWEST else Source(layer.uri, options)
        files[name], sources[file.name] = file, top.child(inner) if inner else top
    return files, sources


def with_digests(artifact: Artifact, options: Mapping[str, Any] | None) -> Artifact:
    """Return an artifact with a digest. Blocks, and raises `ContentError`.

    A file that is being replaced has none, nor has a version that an earlier release or an outside location gave no
    manifest. Those files are taken as they are now; all others must match the manifest.
    """
    from synod.datasets.content.cache import Cache
    from synod.datasets.content.manifest import Manifest
    from synod.datasets.content.reading.fileset import FileSet
    from synod.datasets.content.transfer import describe
    from synod.filestore.errors import Changed, NoData

    is_logged = artifact.uri and (artifact.type == FILE_TYPE or lists_files(artifact))
    if artifact.digest or not (is_logged or DETAILS_PROPERTY in artifact.custom):
        return artifact
    if not artifact.uri:
        raise NoData(f"{artifact.label} was registered with a source that only MLflow's client can resolve")
    found = describe(artifact.uri, storage_options=options)
    if lists_files(artifact):
        digests = {file.name: file.digest for file in Manifest.of_property(found.properties[MANIFEST], "").files}
        listed = FileSet(
            artifact.uri, "", artifact.custom, label=artifact.label, cache=Cache(), storage_options=options
        )
        for file in listed.manifest.files:
            if file.name not in digests:
                raise NoData(f"the file {file.name!r} of {artifact.label} is missing from {artifact.uri}")
            if file.digest not in {"", digests[file.name]}:
                raise Changed(f"the file {file.name!r} of {artifact.label} in {artifact.uri} does not match its digest")
    return replace(artifact, uri=found.uri, digest=found.digest, custom=found.properties)
