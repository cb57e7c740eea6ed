"""The rule that makes one tree of a run's files, whichever API logged them. No I/O.

Each logged file or directory is a *layer* at its name. Later layers lie on top of earlier ones: one replaces another of
the same name, a directory merges with what was logged inside it, and a name is either a file or a directory.
Directories of the same name merge too if different ranks of one attempt have logged them, because each may hold shards.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from synod.metadata.assets.media_names import CAPTION_PROPERTY
from synod.metadata.assets.ordering import logging_order
from synod.metadata.model import WRITER_PROPERTY, Artifact, OutputPosition
from synod.metadata.storage.file_paths import enclosing_paths

if TYPE_CHECKING:
    from synod.filestore.files import File

LOWEST: Final = (-1, -1)
"""The order of the files in a run's directory that have no artifact."""


class Layer(NamedTuple):
    """A logged file or directory."""

    name: str
    order: tuple[int, int]
    """The time and the revision of its arrival, until `stack_layers` replaces them."""
    uri: str
    """Ends with a slash for a directory. Empty if it was purged."""
    id: int = 0
    attempt: str = ""
    rank: str = ""
    """Both are empty unless this is a directory of a run with a key or with ranks."""
    position: OutputPosition | None = None
    caption: str = ""


class PlacedFile(NamedTuple):
    """A file of a tree, and the layer that holds it."""

    file: File
    layer: Layer
    inner: str
    """Its name in the layer; empty if the layer is this file."""


def to_layer(artifact: Artifact) -> Layer:
    """Return the layer of a run's file."""
    attempt, _, rank = str(artifact.custom.get(WRITER_PROPERTY, "")).partition("/")
    order = artifact.create_time_ms, artifact.created
    caption = str(artifact.custom.get(CAPTION_PROPERTY, ""))
    return Layer(artifact.name or "", order, artifact.uri, artifact.id, attempt, rank, artifact.position, caption)


def stack_layers(layers: Sequence[Layer]) -> list[Layer]:
    """Return each of a run's layers with the order in which it was logged."""
    stacked = list(layers)
    order = logging_order([layer.order for layer in layers], [layer.position for layer in layers])
    for height, index in enumerate(order):
        if layers[index].order != LOWEST:
            stacked[index] = layers[index]._replace(order=(height, 0))
    return stacked


def is_within(path: str, directory: str) -> bool:
    """Return True if a relative path is a directory's, or lies below it."""
    return not directory or f"{path}/".startswith(f"{directory}/")


def overlap(first: str, second: str) -> bool:
    """Return True if one of two relative paths is, or holds, the other."""
    return is_within(first, second) or is_within(second, first)


def relative_name(path: str, directory: str) -> str:
    """Return the name of a path within a directory; empty for the directory itself."""
    return path[len(directory) :].removeprefix("/")


def visible_layers(layers: Iterable[Layer]) -> list[Layer]:
    """Return the layers that no later one hides, the latest first."""
    attempts: dict[str, str] = {}
    writers: set[tuple[str, str]] = set()
    files: set[str] = set()
    parents: set[str] = set()
    visible = []
    for layer in sorted(layers, key=lambda layer: layer.order, reverse=True):
        is_file, above = not layer.uri.endswith("/"), enclosing_paths(layer.name)[:-1]
        is_latest = attempts.setdefault(layer.name, layer.attempt) == layer.attempt
        is_replaced = not is_latest or (layer.name, layer.rank) in writers
        if not is_replaced and files.isdisjoint(above) and not (is_file and layer.name in parents):
            visible.append(layer)
        if is_latest:
            writers.add((layer.name, layer.rank))
        parents.update(above)
        if is_file and layer.uri and layer.name:
            files.add(layer.name)
    return visible


def merge_layers(path: str, contents: Sequence[tuple[Layer, Sequence[File]]]) -> dict[str, PlacedFile]:
    """Return the files at or below a path, given the files of visible layers. A file at the path has an empty name."""
    candidates: list[Layer] = []
    placed: list[PlacedFile] = []
    for stacked, (layer, files) in zip(stack_layers([layer for layer, _ in contents]), contents, strict=True):
        for file in files:
            inner = file.name if layer.uri.endswith("/") else ""
            if overlap(name := f"{layer.name}/{inner}".strip("/"), path):
                candidates.append(Layer(name, stacked.order, "a file", len(placed)))
                placed.append(PlacedFile(file, layer, inner))
    merged = {}
    for winner in sorted(visible_layers(candidates), key=lambda winner: winner.name.split("/")):
        if is_within(winner.name, path):
            name, found = relative_name(winner.name, path), placed[winner.id]
            merged[name] = found._replace(file=replace(found.file, name=name or path.rpartition("/")[2]))
    return merged
