"""Finds the run or the files that a command or reading call names. Unlike `lookup`, it knows the names of runs."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from replica.client import AsyncStore
from synod.metadata.api.connection import on_backend
from synod.metadata.backend import Backend
from synod.metadata.model import (
    ACTIVE_FILTER,
    EXPERIMENT,
    MODEL_TYPE,
    AnyObject,
    Artifact,
    Execution,
    Ref,
    asset_name_of,
)
from synod.metadata.model.arguments import as_text
from synod.metadata.model.errors import InvalidValue, NotFound
from synod.metadata.objects.file_registry import lists_files
from synod.metadata.query.filters import quote_text
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.sync import Metadata
from synod.metadata.tracking.artifacts.tree_downloads import TreeSelection, TreeSelector


def find_run(metadata: Metadata, ref: str | Ref, experiment: str | None = None, *, at: int | None = None) -> Execution:
    """Return the run that `Metadata.lookup` finds, or else the one with this name.

    With ``experiment``, text is always a name in that experiment.

    Raises:
        NotFound: there is no such run.
        InvalidValue: several runs have the name, or the reference is to another kind of object.
    """
    if not isinstance(ref, str):
        found = metadata.get(ref, at=at)
    elif experiment is None:
        try:
            found = find_object(metadata, ref, at=at, prefer_run=True)
        except NotFound:
            if (namesake := _experiment(metadata, ref, at)) is None or namesake.name != ref:
                raise
            error = NotFound(f"{ref!r} is an experiment, not a run")
            error.advice = "name one of its runs"
            raise error from None
    else:
        revision, within = at or metadata.revision(), as_text("the name of an experiment", experiment)
        named = on_backend(metadata, lambda backend: backend.resolver.run_named(ref, revision, within))
        if named is None:
            raise NotFound(f"no run is called {ref!r} in an experiment {experiment!r}")
        found = named
    if not isinstance(found, Execution):
        raise InvalidValue(f"{found.label} is not a run{_producer_hint(metadata, found, at)}")
    return found


def _producer_hint(metadata: Metadata, found: AnyObject, at: int | None) -> str:
    producers = [edge.source for edge in metadata.edges(found, at=at) if edge.kind == "output"]
    return f"; it is an output of the run {producers[0]}" if producers else ""


def find_object(metadata: Metadata, text: str, *, at: int | None = None, prefer_run: bool = False) -> AnyObject:
    """Like `Metadata.lookup`, but text that means nothing else may be the name of a run."""

    async def read(backend: Backend) -> AnyObject:
        found = await backend.resolver.lookup_or_run(text, at=at, prefer_run=prefer_run)
        return (await VersionMetrics(backend).with_metrics([found], at or backend.db.newest_revision))[0]

    return on_backend(metadata, read)


def _experiment(metadata: Metadata, name: str, at: int | None) -> AnyObject | None:
    try:
        return metadata.lookup(f"{EXPERIMENT}:{name}", at=at)
    except (NotFound, InvalidValue):  # the latter if the name is too long
        return None


def hides_run(metadata: Metadata, text: str, found: AnyObject, *, at: int | None = None) -> bool:
    """Return True if text led to the latest version of a model or data set, and a run has that name too."""
    if not (isinstance(found, Artifact) and found.version and text == asset_name_of(found)):
        return False
    source = f"name = {quote_text(text)} AND {ACTIVE_FILTER}"
    return bool(metadata.find(None, source, kind="execution", limit=1, at=at))


class Download(NamedTuple):
    """The arguments of `fetch_files`."""

    found: Artifact | TreeSelection
    target: str | os.PathLike[str] | None
    options: Mapping[str, Any] | None
    others: list[Artifact]


def find_files(
    metadata: Metadata, ref: str | Ref, name: str | None, storage_options: Mapping[str, Any] | None
) -> tuple[Artifact | TreeSelection, Mapping[str, Any] | None]:
    """Return the files that the arguments of `download` refer to, and options that reach them. Raises `NotFound`."""
    revision = metadata.revision()

    async def read_record(store: AsyncStore) -> AnyObject:  # a download needs no metrics
        backend = metadata._inner(store).backend
        if isinstance(ref, str):
            try:
                return await backend.resolver.lookup(ref, at=revision)
            except NotFound:
                with suppress(InvalidValue):  # several runs may be named like a model that does not exist yet
                    if (run := await backend.resolver.run_named(ref, revision)) is not None:
                        return run
                raise
        return await backend.reader.get(await backend.resolver.identify(ref, revision), at=revision)

    if name is None or not isinstance(ref, str):
        found = metadata.store.call(read_record)
    else:
        found = find_object(metadata, ref, at=revision, prefer_run=True)
    if isinstance(found, Artifact) and name is not None:
        raise InvalidValue(
            f"{found.label} is downloaded whole; a name chooses among the files of a run. "
            "For one file, leave out the name, and copy the file from the path that the download returns. "
            f"To download into a directory, pass target={str(name)!r} (--to {shlex.quote(str(name))})"
        )

    async def select(store: AsyncStore) -> tuple[Artifact | TreeSelection, Mapping[str, Any] | None]:
        inner = metadata._inner(store)
        root, options = await inner.backend.db.artifact_root.locate(None, storage_options)
        selector = TreeSelector(inner, revision, root, options)
        files = selector.of_artifact(found) if isinstance(found, Artifact) else selector.of_run(found, name)
        return await files, options

    return metadata.store.call(select)


def plan_download(
    metadata: Metadata,
    ref: str | Ref,
    name: str | None,
    target: str | os.PathLike[str] | None,
    storage_options: Mapping[str, Any] | None,
) -> Download:
    """Read all that `download` needs from the store. Raises `NotFound`."""
    found, options = find_files(metadata, ref, name, storage_options)
    others: list[Artifact] = []
    is_data = isinstance(found, Artifact) and bool(found.asset) and found.type != MODEL_TYPE
    if isinstance(found, Artifact) and is_data and target is not None and os.path.isdir(os.path.expanduser(target)):
        others = [each for each in metadata.versions(asset_name_of(found)) if each.id != found.id and lists_files(each)]
    return Download(found, target, options, others)
