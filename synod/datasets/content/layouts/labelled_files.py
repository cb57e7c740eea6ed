"""`LabelledFiles`, the samples of a version with class directories or metadata files."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from replica.extras import extra
from synod.datasets.content.layouts.class_directories import ClassLabels
from synod.datasets.content.layouts.file_references import resolve_references
from synod.datasets.content.manifest import VALUE_RULES, Manifest, SampleLayout
from synod.datasets.content.reading.fileset import FileSet
from synod.datasets.content.reading.prefetcher import Prefetcher
from synod.datasets.content.samples import FileSamples, Rows, Transform
from synod.filestore.files import File


class LabelledFiles(FileSamples):
    """Files as dicts with their ``name``, their ``content``, and their class or the columns of their metadata."""

    def __init__(self, fileset: FileSet, layout: SampleLayout, split: str | None, transform: Transform | None) -> None:
        self._fileset, self._layout, self._transform = fileset, layout, transform
        self._positions = range(len(layout.members)) if split is None else layout.splits[split]
        self._prefetcher = Prefetcher(fileset)
        self._labels = ClassLabels(layout.classes)
        files = fileset.manifest.files
        self._files = {file.name: file for file in files}
        if layout.metadata is not None and (table := layout.metadata.table) is not None:
            self._rows = Rows(partial(_materialize, fileset, layout.metadata), None)
            self._ends = list(accumulate(table.rows))
            self._directories = [files[member].name.rpartition("/")[0] for member in table.members]

    def __len__(self) -> int:
        return len(self._positions)

    def file(self, index: int) -> File:
        """Return the first file of a sample."""
        return self._fileset.manifest.files[self._layout.members[self._positions[index]]]

    def _columns(self) -> dict[str, Any]:
        if not self._layout.rows:
            return self._labels.columns([self.file(index).name for index in range(len(self))])
        import pyarrow as pa

        rows = pa.array([row if (row := self._layout.rows[each]) >= 0 else None for each in self._positions], "int64")
        table = self._rows._to_arrow().take(rows)
        return {name: table.column(name) for name in table.column_names if name != "file_name"}

    def _expect(self, indices: Iterable[int]) -> None:
        self._prefetcher.expect(file for index in indices for file in self._files_of(index))

    def _files_of(self, index: int) -> Iterator[File]:
        position = self._positions[index]
        if self._layout.listed or not self._layout.rows or (row := self._layout.rows[position]) < 0:
            return filter(None, [self.file(index), *self._companions(position).values()])
        names: list[str] = []
        resolve_references(self._rows[row], self._directories[bisect_right(self._ends, row)], names.append)
        return (self._files[name] for name in names)

    def _companions(self, position: int) -> dict[str, File | None]:
        files = self._fileset.manifest.files
        numbers = {kind: members[position] for kind, members in self._layout.companions.items()}
        return {kind: files[number] if number >= 0 else None for kind, number in numbers.items()}

    def _sample(self, index: int) -> Any:
        position, name = self._positions[index], self.file(index).name
        row = self._layout.rows[position] if self._layout.rows else -1
        if row < 0:
            file, columns = self._load(name), self._labels.of(name)
        elif self._layout.listed:
            file, columns = self._load(name), self._rows[row]
        else:
            columns = resolve_references(self._rows[row], self._directories[bisect_right(self._ends, row)], self._load)
            file = columns.pop("file_name") if isinstance(columns.get("file_name"), dict) else {}
        for kind, companion in self._companions(position).items():
            file[kind] = companion and self._load(companion.name)
        sample = {}
        for field, value in file.items():
            key = field
            while key in columns:
                key = f"file_{key}"
            sample[key] = value
        sample |= columns
        return sample if self._transform is None else self._transform(sample)

    def _load(self, name: str) -> dict[str, Any]:
        with self._prefetcher.open(self._files[name]) as reader:
            return {"name": name, "content": reader.read()}


def _materialize(fileset: FileSet, metadata: Manifest) -> Path:
    """Copy the rows of the metadata files into the cache."""
    with extra("data"):
        import pyarrow as pa

        from synod.datasets.content.tables.table import Table

    def write(file: Any) -> None:
        table = Table(replace(metadata, files=fileset.manifest.files), fileset.open)
        with pa.ipc.new_stream(file, table.schema) as writer:
            for batch in table.batches(table.schema.names):
                writer.write_batch(batch)

    return fileset.cache.derived(repr((VALUE_RULES, fileset.cache_key, msgspec.json.encode(metadata))), write)
