"""Discovery of samples whose splits are lists, or which have companions: Pascal VOC, YOLO, and the like."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from synod.datasets.content.connectors.registry import FileWarn
from synod.datasets.content.layouts.class_directories import find_classes
from synod.datasets.content.layouts.companions import Pairing, pair_files
from synod.datasets.content.layouts.sample_discovery import is_media
from synod.datasets.content.layouts.split_lists import MediaIndex, find_lists
from synod.datasets.content.layouts.splits import Splits, splits_above_classes
from synod.datasets.content.manifest import Manifest, SampleLayout
from synod.datasets.content.tables.formats import SUFFIXES, TableFile, suffix_of
from synod.filestore.errors import MissingLibrary, NotATable
from synod.filestore.files import File

LIST_ADVICE: Final = (
    "publish the files' relative paths with --kind split, and package that with the data set; or set format to read "
    "the list as a table"
)


class _Sample(NamedTuple):
    file: str
    split: str
    row: int = -1


class MediaFinder:
    """Builds the `SampleLayout` of a directory. ``describe_table`` receives the file of each split."""

    def __init__(
        self,
        manifest: Manifest,
        open_file: Callable[[File], Any],
        describe_table: Callable[[dict[str, str]], Manifest],
        warn: FileWarn,
    ) -> None:
        self._files, self._has_splits = manifest.files, manifest.options.splits is not False
        self._encoding = manifest.options.encoding
        self._index = {file.name: number for number, file in enumerate(manifest.files)}
        self._open_file, self._describe_table, self._warn = open_file, describe_table, warn

    def find(self, names: Sequence[str]) -> SampleLayout | None:
        """Return the samples among some files, or None if there are neither lists nor companions."""
        media = list(filter(is_media, names))
        tables = [name for name in names if suffix_of(name) in SUFFIXES and suffix_of(name) not in {"txt", "json"}]
        if len(media) <= len(tables):
            return None
        images, companions, unpaired = pair_files(names, media) or Pairing(media, {}, [])
        by_path = splits_above_classes(images) if self._has_splits else {}
        classes = find_classes(images, by_path, lambda _: None, forced=False)
        samples: list[_Sample] = []
        metadata = None
        if self._has_splits and len(images) > 1 and not (by_path and classes):
            samples, metadata = self._read_lists(find_lists(names, self._warn), images, by_path)
        if not samples and not companions:
            return None
        for name in unpaired:
            self._warn(name, "belongs to no image, and left out of the samples: set labels to false to read all files")
        samples += self._unlisted(images, samples, by_path)
        if len(set(classes.values())) == len(images):  # each sample has a directory of its own
            classes = {}
        splits: dict[str, list[int]] = {}
        for position, sample in enumerate(samples):
            splits.setdefault(sample.split, []).append(position)
        return SampleLayout(
            members=tuple(self._index[sample.file] for sample in samples),
            splits={split: tuple(positions) for split, positions in splits.items() if split},
            classes={} if metadata else classes,
            metadata=metadata,
            rows=tuple(sample.row for sample in samples) if metadata else (),
            listed=metadata is not None,
            companions={
                kind: tuple(self._index.get(files.get(sample.file, ""), -1) for sample in samples)
                for kind, files in companions.items()
            },
        )

    def _read_lists(
        self, lists: dict[str, str], images: Sequence[str], by_path: Splits
    ) -> tuple[list[_Sample], Manifest | None]:
        """Return the listed samples, and the lists' table if they have columns."""
        if not lists:
            return [], None
        index, metadata, entries = MediaIndex(images, by_path), None, {}
        try:
            if all(suffix_of(name) == "txt" for name in lists.values()):
                for split, name in lists.items():
                    file = TableFile(name, partial(self._open_file, self._files[self._index[name]]), split)
                    entries[split] = index.read_lines(file, self._encoding, self._warn)
            else:
                metadata = self._describe_table(lists)
                for member, split in enumerate(lists):
                    entries[split] = index.read_column(self._read_columns(metadata, member), split)
        except (NotATable, MissingLibrary) as error:
            if not by_path:
                self._warn(", ".join(lists.values()), f"not applied to the media, because {error}: {LIST_ADVICE}")
            return [], None
        for split, files in entries.items():
            if absent := files.count(None):
                self._warn(lists[split], f"{absent} of its entries name no single file, and were left out")
        rows = [(file, split) for split, files in entries.items() for file in files]
        samples = [_Sample(file, split, row) for row, (file, split) in enumerate(rows) if file is not None]
        return samples, metadata and replace(metadata, files=())

    def _read_columns(self, metadata: Manifest, member: int) -> dict[str, list[Any]]:
        """Return those columns of a list that could name files."""
        from synod.datasets.content.tables.table import Table

        table = Table(metadata, self._open_file)
        names = [field.name for field in table.schema if str(field.type).startswith(("string", "large_string", "int"))]
        columns: dict[str, list[Any]] = {name: [] for name in names}
        for batch in table.batches(names, members=[member]):
            for name in names:
                columns[name] += batch.column(name).to_pylist()
        return columns

    def _unlisted(self, images: Sequence[str], listed: Sequence[_Sample], by_path: Splits) -> list[_Sample]:
        """Return the other images. Their path decides their split, unless that split has a list."""
        named, with_list = {sample.file for sample in listed}, {sample.split for sample in listed}
        split_of = {name: split for split, members in by_path.items() if split not in with_list for name in members}
        samples = [_Sample(name, split_of.get(name, "")) for name in images if name not in named]
        for sample in samples:
            if not sample.split and (listed or by_path):
                self._warn(sample.file, "in no split: list or move it, or set splits to false")
        return samples
