"""The console's JSON endpoints for what runs log by step besides numbers: images, figures, tables and histograms."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from synod.console.artifacts.figures import FIGURE_BYTES_MAX, parse_figure
from synod.console.artifacts.responses import image_type
from synod.console.artifacts.root import ArtifactRoot, join
from synod.console.artifacts.scope import ArtifactScope
from synod.console.artifacts.tables import TABLE_BYTES_MAX, parse_table
from synod.console.artifacts.tree import FileTree
from synod.console.pages.curve_data import COMPARED_MAX
from synod.console.pages.files import as_http_error, locate_file, read_tree
from synod.console.pages.query_params import id_list_param, integer_param
from synod.console.tables.labels import read_labels
from synod.datasets.content import NoData
from synod.metadata import Artifact, AsyncMetadata, Execution
from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.maintenance.space.released import read_deleted
from synod.metadata.runs.attempts.media import IMAGES_TAG, TABLES_TAG, listed_tables
from synod.metadata.storage.batching import map_concurrently

HISTOGRAMS_MAX: Final = 100
"""In one request."""

HISTOGRAM_BYTES_MAX: Final = 1 << 20
READS_IN_FLIGHT: Final = 16

Series: TypeAlias = dict[tuple[str, str], dict[str, Any]]
"""For each kind and key, the ``steps`` in order and the ``files``: an artifact's id, or ``/`` and a path in the run.
If images have ``captions``, those are listed by file."""


class _Histogram(msgspec.Struct):
    edges: list[float]
    counts: list[float]
    non_finite: int = 0


async def index(request: Request) -> Response:
    """List the media of runs, by kind and key."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    ids = id_list_param(request, "runs", COMPARED_MAX)
    revision = await metadata.backend.db.at(integer_param(request, "at", 0) or None)
    found, tags = await asyncio.gather(
        metadata.backend.reader.objects_at(ids, revision), metadata.backend.tags.tags_at(ids, revision)
    )
    runs = [(colour, run) for colour, run in enumerate(found) if isinstance(run, Execution)]
    with as_http_error():
        listed = await asyncio.gather(*(_read_series(request, run, tags[run.id], revision) for _, run in runs))
    panels: dict[tuple[str, str], list[dict[str, Any]]] = {}
    labels = await read_labels(metadata, [run for _, run in runs], revision) if any(listed) else {}
    for (colour, run), series in zip(runs, listed, strict=True):
        for name, items in series.items():
            owner = {"run": str(run.id), "label": labels[run.id], "colour": colour}
            panels.setdefault(name, []).append(owner | items)
    return _json([{"kind": kind, "key": key, "runs": each} for (kind, key), each in panels.items()])


async def _read_series(request: Request, run: Execution, tags: Mapping[str, str], revision: int) -> Series:
    tree = await read_tree(request, run, revision)
    unrecorded: list[str] = []
    if IMAGES_TAG in tags and tree.directory is not None:  # as after an import, or an upload past the proxy
        directory = join(tree.directory, "images")
        is_deleted = await read_deleted(request.state.visitor.metadata, tree.root.uri_of(directory), revision)
        entries = await asyncio.to_thread(tree.root.entries, directory)
        unrecorded = [f"images/{entry.name}" for entry in entries if not is_deleted(entry.name)]
    return await asyncio.to_thread(_to_series, tree, unrecorded, listed_tables(tags.get(TABLES_TAG)))


def _to_series(tree: FileTree, unrecorded: list[str], tables: list[str]) -> Series:
    files = {path: f"/{path}" for path in unrecorded}
    files |= {layer.name: str(layer.id) for layer, _ in tree.logged if layer.uri}
    names = ((name, file) for path, file in files.items() if (name := parse_media_name(path)))
    captions = {str(layer.id): layer.caption for layer, _ in tree.logged if layer.caption}
    series: Series = {}
    for name, file in sorted(names):
        if not name.is_thumbnail and (name.kind != "images" or image_type(name.extension)):
            items = series.setdefault((name.kind, name.key), {"steps": [], "files": []})
            items["steps"].append(name.step)
            items["files"].append(file)
            if file in captions:
                items.setdefault("captions", {})[file] = captions[file]
    for path in tables:  # those of MLflow's log_table have no step
        with suppress(ValueError, OSError):
            if parse_media_name(path) is None and tree.locate(path):
                series.setdefault(("tables", path), {"steps": [None], "files": [f"/{path}"]})
    return series


async def table(request: Request) -> Response:
    """Return the first rows of a table."""
    name, content = await _read_file(request, TABLE_BYTES_MAX)
    if (found := await asyncio.to_thread(parse_table, name, content)) is None:
        raise HTTPException(422, "The console cannot show this file as a table")
    return _json(found._asdict())


async def figure(request: Request) -> Response:
    """Return the data of a Plotly figure."""
    name, content = await _read_file(request, FIGURE_BYTES_MAX)
    if (found := await asyncio.to_thread(parse_figure, name, content)) is None:
        raise HTTPException(422, "This file is not a Plotly figure")
    text = await asyncio.to_thread(json.dumps, found)  # unlike msgspec, it takes lone surrogates
    return Response(text, media_type="application/json")


async def _read_file(request: Request, bytes_max: int) -> tuple[str, bytes]:
    with as_http_error():
        name, located = await locate_file(request)
        if (content := await asyncio.to_thread(_read, request.app.state.artifacts, located, bytes_max)) is None:
            raise HTTPException(413, f"A file of more than {bytes_max >> 20} MiB can only be downloaded")
    return name, content


def _read(root: ArtifactRoot, path: str, bytes_max: int) -> bytes | None:
    file, size = root.open(path)
    with file:
        return file.read(size) if size <= bytes_max else None


async def histograms(request: Request) -> Response:
    """Return the histograms in some artifacts, with null for each that is gone or holds none."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    root: ArtifactRoot = request.app.state.artifacts
    ids = id_list_param(request, "files", HISTOGRAMS_MAX)
    revision = await metadata.revision()
    scope = ArtifactScope(root, metadata.backend, revision)

    async def read(file: object) -> _Histogram | None:
        if not isinstance(file, Artifact) or (path := root.path_of(file.uri)) is None:
            return None
        await scope.require(path)
        with suppress(NoData, msgspec.MsgspecError, RecursionError):
            content = await asyncio.to_thread(_read, root, path, HISTOGRAM_BYTES_MAX)
            histogram = msgspec.json.decode(content or b"", type=_Histogram)
            return histogram if len(histogram.edges) == len(histogram.counts) + 1 else None
        return None

    with as_http_error():
        return _json(
            await map_concurrently(read, await metadata.backend.reader.objects_at(ids, revision), READS_IN_FLIGHT)
        )


def _json(value: object) -> Response:
    return Response(msgspec.json.encode(value), media_type="application/json")
