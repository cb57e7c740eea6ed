"""Discovery of labelled files: images, audio or video in class directories, or listed by a ``metadata.csv``."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from synod.datasets.content.connectors.registry import FileWarn
from synod.datasets.content.layouts.class_directories import find_classes
from synod.datasets.content.layouts.companions import are_kinds
from synod.datasets.content.layouts.file_references import resolve_references
from synod.datasets.content.layouts.splits import SEVERAL_SPLITS, Splits
from synod.datasets.content.manifest import Manifest, SampleLayout
from synod.datasets.content.tables.formats import SUFFIXES, suffix_of
from synod.filestore.errors import NotATable
from synod.filestore.files import File

_MEDIA: Final = re.compile(
    r"a?png|jpe?g|jpe|jfif|jp2|j2k|gif|bmp|tiff?|webp|avif|hei[cf]|p[bgnp]m|ico|tga|pcx|psd|dds|fits|dcm|nii|pdf"
    r"|wav|flac|mp3|og[ag]|opus|aiff?|au|caf|m4a|aac|wma|sph|mp4|mkv|avi|mov|mpe?g|webm"
)
_METADATA: Final = re.compile(r"(?:^|/)metadata\.(?:csv|jsonl|parquet)$")


def metadata_files(names: Sequence[str]) -> list[str]:
    """Return the metadata files, unless most other files are tables themselves."""
    others = [suffix_of(name) for name in names if not _METADATA.search(name)]
    tables = sum(suffix in SUFFIXES and suffix != "txt" for suffix in others)
    return list(filter(_METADATA.search, names)) if others and 2 * tables <= len(others) else []


def is_media(name: str) -> bool:
    """Return True for the name of an image, a recording or a PDF."""
    return _MEDIA.fullmatch(suffix_of(name)) is not None


def media_files(names: Sequence[str]) -> list[str]:
    """Return the media files, unless they merely accompany tables or other files."""
    media = list(filter(is_media, names))
    return media if 2 * len(media) >= len(names) else []


class SampleFinder:
    """Builds the `SampleLayout` of a directory, in which ``names`` are the files that may be samples."""

    def __init__(self, files: Sequence[File], names: Sequence[str], splits: Splits, warn: FileWarn) -> None:
        self._index = {file.name: number for number, file in enumerate(files)}
        self._names, self._warn = names, warn
        self._splits = {split: set(members) for split, members in splits.items()}

    def by_class(self, names: Sequence[str], *, forced: bool) -> SampleLayout | None:
        """Return one sample for each of ``names``, or None if their directories are not classes."""
        splits = {split: [name for name in names if name in members] for split, members in self._splits.items()}
        assigned = [name for members in splits.values() for name in members]
        if not (classes := find_classes(assigned or names, splits, lambda text: self._warn("", text), forced=forced)):
            return None
        if not forced and are_kinds(list(classes.values())):
            self._warn(
                "",
                "the images and their masks have different names, so they are not paired: add a metadata.csv with "
                "the columns file_name and mask_file_name, or set labels to true if the directories are classes",
            )
            return None
        for name in sorted(set(self._names).difference(names)):
            self._warn(name, "not a media file, and left out of the samples: set labels to false to read all files")
        return replace(self._layout(names, names), classes=classes)

    def by_metadata(self, metadata: Manifest, open_file: Callable[[File], Any]) -> SampleLayout:
        """Return one sample for each row of the metadata's table. Raises `NotATable` if no row names a file."""
        samples: list[tuple[str, str, int]] = []  # the file, the file whose path decides the split, and the row
        used, incomplete = set(), []
        assigned = set[str]().union(*self._splits.values())
        for row, (source, paths) in enumerate(_references(metadata, open_file)):
            used.update(paths)
            if (absent := [path for path in paths if path not in self._index]) or not paths:
                incomplete.append(f"{source} ({absent[0] if absent else 'no file name'})")
            else:
                samples.append((paths[0], paths[0] if paths[0] in assigned else source, row))
        if not samples:
            raise NotATable("no row has a file_name that is the path of a file, relative to the metadata file")
        for description in incomplete:
            self._warn(description, "a row whose file is not in the directory was left out of the samples")
        unlabelled = set[str]().union(*(members for members in self._splits.values() if members.isdisjoint(used)))
        for name in self._names:
            if name in used or _METADATA.search(name):
                continue
            if name in unlabelled:
                self._warn(name, "in a split without metadata, so these samples have only a name and content")
                samples.append((name, name, -1))
            else:
                self._warn(name, "not in the metadata, and left out of the samples: set labels to false to read all")
        names, deciding, rows = zip(*samples, strict=True)
        return replace(self._layout(names, deciding), rows=rows, metadata=replace(metadata, files=()))

    def _layout(self, names: Sequence[str], deciding: Sequence[str]) -> SampleLayout:
        splits: dict[str, list[int]] = {split: [] for split in self._splits}
        for position, name in enumerate(deciding):
            found = [split for split, members in self._splits.items() if name in members]
            if len(found) > 1:
                self._warn(names[position], SEVERAL_SPLITS)
            elif splits and not found:
                self._warn(names[position], "in no split by its path: move it, or set splits to false")
            for split in found:
                splits[split].append(position)
        return SampleLayout(
            members=tuple(self._index[name] for name in names),
            splits={split: tuple(positions) for split, positions in splits.items() if positions},
        )


def _references(metadata: Manifest, open_file: Callable[[File], Any]) -> Iterator[tuple[str, list[str]]]:
    """Yield each row's metadata file, and the paths that the row names."""
    from synod.datasets.content.tables.table import Table

    assert metadata.table is not None
    table = Table(metadata, open_file)
    for position, member in enumerate(metadata.table.members):
        source = metadata.files[member].name
        for batch in table.batches(table.schema.names, members=[position]):
            for row in batch.to_pylist():
                paths: list[str] = []
                resolve_references(row, source.rpartition("/")[0], paths.append)
                yield source, paths
