"""The file browser for a run or an artifact, with previews of images, figures, tables and text; a run's logs."""

from __future__ import annotations

import asyncio
import codecs
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from replica.text.output import natural_key
from synod.console.artifacts.figures import FIGURE_BYTES_MAX, FIGURE_SUFFIXES, parse_figure
from synod.console.artifacts.responses import file_response, image_type
from synod.console.artifacts.root import ArtifactRoot, check_path
from synod.console.artifacts.scope import ArtifactScope
from synod.console.artifacts.tables import TABLE_BYTES_MAX, TABLE_SUFFIXES, Table, parse_table
from synod.console.artifacts.tree import FileTree, RunTrees
from synod.console.pages.query_params import integer_param
from synod.console.rendering import render_page
from synod.console.tables.related import read_experiments
from synod.datasets.content import ContentError, NoData, UnsafeName
from synod.metadata import Artifact, AsyncMetadata, Execution
from synod.metadata.backend import Backend
from synod.metadata.model import PURGED, AnyObject
from synod.metadata.runs.lifecycle.run_directories import read_run_directory
from synod.metadata.tracking.capture.logs import tracebacks_of
from synod.metadata.tracking.capture.output_capture import OUTPUT_DIRECTORY, OUTPUT_FILE

ENTRIES_PER_PAGE: Final = 200

TEXT_BYTES_MAX: Final = 256 << 10
"""A longer text is previewed from its start."""

IMAGE_BYTES_MAX: Final = 20 << 20
"""A larger image can only be downloaded."""


class Preview(msgspec.Struct, frozen=True):
    """What the page shows of one file."""

    kind: Literal["image", "figure", "table", "text", "large image", "binary"]
    size: int
    text: str = ""
    table: Table | None = None


async def browse(request: Request) -> Response:
    """List a directory, or preview a file beside the listing of its directory."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    owner = await metadata.get(request.path_params["id"], at=revision)
    with as_http_error():
        path = check_path(request.query_params.get("path", ""))
        tree = await read_tree(request, owner, revision)
        located = await asyncio.to_thread(tree.locate, path) if path else None
        directory = path if located is None else path.rpartition("/")[0]
        entries = await asyncio.to_thread(tree.entries, directory)
        preview = None if located is None else await asyncio.to_thread(_preview, tree.root, located, path)
    if path and not entries:
        raise HTTPException(404, f"There is no file {path!r}")
    entries.sort(key=lambda entry: (not entry.is_directory, natural_key(entry.name)))
    skipped = integer_param(request, "skip", 0)
    return render_page(
        request,
        "files.html",
        title=f"Files of {owner.label}",
        of=owner,
        experiment=(await read_experiments(metadata, [owner], revision)).get(owner.id),
        selected=path,
        directory=directory,
        entries=entries[skipped : skipped + ENTRIES_PER_PAGE],
        skipped=skipped,
        total=len(entries),
        per_page=ENTRIES_PER_PAGE,
        preview=preview,
        text_bytes_max=TEXT_BYTES_MAX,
        outside=tree.outside,
        at="",
        revision=revision,
    )


async def show_logs(request: Request) -> Response:
    """Show the end of a run's captured output, by default that of its last attempt's first rank, and its traceback."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.revision()
    run = await metadata.get(request.path_params["id"], at=revision)
    with as_http_error():
        tree = await read_tree(request, run, revision)
        entries = await asyncio.to_thread(tree.entries, OUTPUT_DIRECTORY)
        ranks = {entry.name: int(match[1]) for entry in entries if (match := OUTPUT_FILE.fullmatch(entry.name))}
        selected = request.query_params.get("file") or max(ranks, key=lambda name: (-ranks[name], name), default="")
        if selected and selected not in ranks:
            raise HTTPException(404, f"There is no output {selected!r}")
        path = f"{OUTPUT_DIRECTORY}/{selected}"
        text, size = await asyncio.to_thread(_read_end, tree, path) if selected else ("", 0)
    return render_page(
        request,
        "logs.html",
        title=f"Logs of {run.label}",
        of=run,
        experiment=(await read_experiments(metadata, [run], revision)).get(run.id),
        names=list(ranks),
        selected=selected,
        file_path=path,
        text=text,
        is_cut=size > TEXT_BYTES_MAX,
        traceback=tracebacks_of(await metadata.tags(run.id, at=revision)),
        outside=tree.outside,
        at="",
        revision=revision,
    )


def _read_end(tree: FileTree, path: str) -> tuple[str, int]:
    """Return the last whole lines of a file, and its size."""
    if (located := tree.locate(path)) is None:
        raise NoData(f"There is no file {path!r}")
    file, size = tree.root.open(located)
    with file:
        file.seek(max(0, size - TEXT_BYTES_MAX))
        text = file.read(TEXT_BYTES_MAX).decode(errors="replace")
    return text.partition("\n")[2] if size > TEXT_BYTES_MAX else text, size


async def download(request: Request) -> Response:
    """Stream one file."""
    with as_http_error():
        name, located = await locate_file(request)
        return await file_response(
            request.app.state.artifacts, located, name=name, byte_range=request.headers.get("range", "")
        )


async def locate_file(request: Request) -> tuple[str, str]:
    """Return the name of a URL's file, and its path in the root. An artifact that is one file needs no ``path``."""
    revision = await request.state.visitor.metadata.revision()
    owner = await request.state.visitor.metadata.get(request.path_params["id"], at=revision)
    tree = await read_tree(request, owner, revision)
    path = request.query_params.get("path", "")
    if not path and isinstance(owner, Artifact) and tree.logged:
        path = tree.logged[0].layer.name
    if (located := await asyncio.to_thread(tree.locate, path)) is None:
        raise HTTPException(404, f"There is no file {path!r}")
    return path, located


async def read_tree(request: Request, owner: AnyObject, revision: int) -> FileTree:
    """Return those files of a run or an artifact that the visitor may read."""
    root: ArtifactRoot = request.app.state.artifacts
    backend = request.state.visitor.metadata.backend
    return await ArtifactScope(root, backend, revision).confine(await _whole_tree(request, backend, owner, revision))


async def _whole_tree(request: Request, backend: Backend, owner: AnyObject, revision: int) -> FileTree:
    root: ArtifactRoot = request.app.state.artifacts
    if isinstance(owner, Execution):
        trees: RunTrees = request.app.state.trees
        return await trees.read(backend, owner.id, await read_run_directory(backend, owner, revision), revision)
    if isinstance(owner, Artifact) and owner.state != PURGED:
        return await asyncio.to_thread(FileTree.of_artifact, root, owner)
    return FileTree(root, "")


def _preview(root: ArtifactRoot, located: str, name: str) -> Preview:
    file, size = root.open(located)
    with file:
        if image_type(name):
            return Preview("image" if size <= IMAGE_BYTES_MAX else "large image", size)
        if name.lower().endswith(TABLE_SUFFIXES) and size <= TABLE_BYTES_MAX:
            file.seek(0)
            if table := parse_table(name, file.read(size)):
                return Preview("table", size, table=table)
        if name.lower().endswith(FIGURE_SUFFIXES) and size <= FIGURE_BYTES_MAX:
            file.seek(0)
            if parse_figure(name, file.read(size)):
                return Preview("figure", size)
        file.seek(0)
        start = file.read(TEXT_BYTES_MAX)
    try:
        # Incremental, because the limit may cut a character.
        text = codecs.getincrementaldecoder("utf-8-sig")().decode(start, final=size <= TEXT_BYTES_MAX)
    except UnicodeDecodeError:
        return Preview("binary", size)
    return Preview("binary", size) if "\0" in text else Preview("text", size, text.replace("\r\n", "\n"))


@contextmanager
def as_http_error() -> Iterator[None]:
    """Turn the errors of the artifact root into HTTP errors."""
    try:
        yield
    except UnsafeName as error:
        raise HTTPException(400, str(error)) from None
    except NoData as error:
        raise HTTPException(404, str(error)) from None
    except (ContentError, OSError) as error:
        raise HTTPException(502, f"The artifact storage cannot be read: {error}") from None
