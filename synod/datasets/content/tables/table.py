"""Scanning a version's table: combines connector output, partition columns, declared types and filters."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.excel import Excel
from synod.datasets.content.connectors.missing_cells import MissingCells
from synod.datasets.content.connectors.registry import FileWarn, connector_class
from synod.datasets.content.connectors.schemas import conform, make_batch, without_views
from synod.datasets.content.layouts.class_directories import LABEL_TYPES, ClassLabels
from synod.datasets.content.layouts.partitions import partition_values
from synod.datasets.content.manifest import CORRECTED_LAYOUT, DECIDED_LAYOUT, PATH, Manifest
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.column_types import ColumnType, column_type, inferred_types
from synod.datasets.content.tables.declared_types import (
    DeclarationCheck,
    arrow_type,
    convert,
    describe_correction,
    describe_misreading,
    options_for,
)
from synod.datasets.content.tables.filters import Condition, filter_batch, has_position
from synod.datasets.content.tables.formats import Meter, TableFile
from synod.datasets.content.tables.values import category_order
from synod.filestore.errors import NotATable, warn_about
from synod.filestore.files import File


class Table:
    """Reads the table that a manifest describes. ``expect`` receives the small files that a scan will open.

    ``unchecked`` are the columns whose types a reader has declared. A scan refuses the cells that publishing would.
    """

    def __init__(
        self,
        manifest: Manifest,
        open_file: Callable[[File], Any],
        expect: Callable[[Iterable[File]], None] = lambda _: None,
        meter: Meter | None = None,
        label: str = "",
        *,
        unchecked: Iterable[str] = (),
    ) -> None:
        self._label = label
        self._checks = {name: DeclarationCheck(name, manifest.options, manifest.format) for name in unchecked}
        self._orders: dict[str, tuple[Any, ...]] = {}
        self._is_checked = manifest.layout >= CORRECTED_LAYOUT
        """True if the table is known to have passed today's `check`."""
        self.read_warnings: dict[str, str] = {}
        """By column, the warning that a scan has issued about its cells."""
        layout = manifest.table
        members = manifest.files if layout is None else [manifest.files[index] for index in layout.members]
        self._members, self._expect = members, expect
        self._files = [TableFile(file.name, functools.partial(open_file, file), meter=meter) for file in members]
        self._connector = connector_class(manifest.format)(self._files, manifest.form)
        self._manifest, self._options = manifest, options_for(manifest.format, manifest.options)
        self._types = ({} if layout is None else layout.date_formats) | manifest.options.types
        # In earlier layouts, only the connectors of CSV and Excel apply the option, and only to a cell's text.
        self._missing = MissingCells(manifest.options if manifest.layout >= DECIDED_LAYOUT else ReadOptions())
        self.stored_schema = stored = self._connector.schema
        """The columns of the files, before they get their declared types."""
        partitions = {} if layout is None else layout.partitions
        self._shadowed = [name for name in partitions if name in stored.names]
        self._labels = ClassLabels({} if layout is None else layout.classes)
        if self._labels.names:
            if taken := [name for name in LABEL_TYPES if name in stored.names or name in partitions]:
                raise NotATable(f"the table already has a column {taken[0]!r}: set labels to false")
            partitions = partitions | LABEL_TYPES
        self._partitions = {name: kind for name, kind in partitions.items() if name not in stored.names}
        fields = [*stored, *(pa.field(name, pa.type_for_alias(kind)) for name, kind in self._partitions.items())]
        if self._missing:
            fields = [field.with_nullable(True) for field in fields]
        self.schema = pa.schema(
            [
                field.with_type(arrow_type(self._types[field.name]))
                if field.name in self._types
                else without_views(field)
                for field in fields
            ]
        )
        self._native = {field.name for field in stored if field.type == self.schema.field(field.name).type}

    @property
    def file_names(self) -> list[str]:
        """The relative paths of the table's files. `batches` also gives each row's as the column `PATH`."""
        return [file.name for file in self._files]

    def workbook_floats(self) -> Iterable[tuple[str, set[str]]]:
        """Return `Excel.stored_floats`, or nothing if the files are not workbooks."""
        return self._connector.stored_floats() if isinstance(self._connector, Excel) else ()

    def categories(self, name: str) -> tuple[Any, ...]:
        """Return the `category_order` of a column. The schema does not hold it, so the column is read once."""
        if name not in self._orders:
            self._orders[name] = category_order(batch.column(0) for batch in self.batches([name]))
        return self._orders[name]

    def column_type(self, name: str) -> ColumnType:
        """Return what is known about a column besides its Arrow type."""
        return column_type(name, self._manifest.options, self._manifest.format, self._inferred_kinds.get(name, ""))

    @functools.cached_property
    def _inferred_kinds(self) -> dict[str, str]:
        return inferred_types(self._manifest)

    def check(self, warn: FileWarn) -> int:
        """Verify declared types and partition values, and return the layout that readers need. Raises `NotATable`."""
        if not self.schema.names:
            raise NotATable(f"{self._files[0].name}: is empty")
        if unknown := [name for name in self._types if name not in self.schema.names]:
            raise NotATable(f"types names the column {unknown[0]!r}; there are {', '.join(self.schema.names)}")
        has_corrections = self._check_declarations(warn)
        self._is_checked = True
        for index, file in enumerate(self._files if self._shadowed else ()):
            for batch in self.batches(self._shadowed, members=[index]):
                for name in self._shadowed:
                    if not _all_equal(batch.column(name), partition_values(file.name).get(name)):
                        warn("", f"the column {name!r} differs from the directory names, and was read from the files")
        return max(self._manifest.layout, CORRECTED_LAYOUT if has_corrections else 0)

    def _check_declarations(self, warn: FileWarn) -> bool:
        """Return True if a column has `DeclarationCheck.has_corrections`."""
        options, file_format = self._manifest.options, self._manifest.format
        checks = {n: DeclarationCheck(n, options, file_format) for n in options.types if n not in self._native}
        for index in range(len(self._files)):
            with self._reading(index):
                for name, cells in self._stored_cells(index, list(checks)):
                    checks[name].observe(self._missing.clear(cells))
        for check in checks.values():
            for message in check.warnings():
                warn("", message)
        return any(check.has_corrections for check in checks.values())

    def _stored_cells(self, index: int, names: list[str]) -> Iterator[tuple[str, Any]]:
        """Yield pieces of a file's columns before they get their declared types."""
        yield from ((name, cells) for name, cells in self._partition_cells(index).items() if name in names)
        if stored := [name for name in names if name not in self._partitions]:
            for batch in self._connector.batches(index, stored, None):
                yield from ((name, batch.column(name)) for name in stored if name in batch.schema.names)

    def warn_once(self, name: str, message: str) -> None:
        """Issue a warning about a column's cells, unless the column has had one."""
        if name not in self.read_warnings:
            self.read_warnings[name] = message
            warn_about(self._label or self._files[0].name, message)

    def batches(
        self, columns: list[str], conditions: Sequence[Condition] = (), members: Sequence[int] | None = None
    ) -> Iterator[Any]:
        """Yield the rows that meet all conditions, from the files at the positions ``members`` or from all."""
        by_path = [each for each in conditions if each.columns and each.columns <= self._partitions.keys()]
        by_row = [each for each in conditions if not any(each is other for other in by_path)]
        needed = self._needed_columns(columns, by_row)
        by_file = {PATH: pa.field(PATH, pa.string())} if PATH not in self.schema.names else {}
        schema = pa.schema([by_file.get(name) or self.schema.field(name) for name in needed])
        stored = [name for name in needed if name not in self._partitions and name not in by_file]
        pushed = all_of(list(filter(self._can_push_down, by_row)))
        chosen = range(len(self._files)) if members is None else members
        chosen = [index for index in chosen if self._may_match(index, by_path)] if by_path else chosen
        # Of a file with several blocks, a scan may need only some.
        self._expect(self._members[index] for index in chosen if len(chosen) > 1 and not self._members[index].packed)
        try:
            for index in chosen:
                with self._reading(index):
                    values = self._partition_scalars(index) | dict.fromkeys(by_file, pa.scalar(self._files[index].name))
                    values = {name: value for name, value in values.items() if name in needed}
                    for read in self._read_file(index, stored, pushed):
                        batch = self._convert_declared(read)
                        for name, column in _repeated(values, len(read)).items():
                            batch = batch.append_column(name, column)
                        yield filter_batch(conform(batch, schema), all_of(by_row)).select(columns)
        finally:
            self._expect(())

    def _needed_columns(self, columns: list[str], conditions: Sequence[Condition]) -> list[str]:
        """Return the columns to read. If that is all, they keep the table's order: a condition may use positions."""
        needed = [*columns, *(name for each in conditions for name in sorted(each.columns))]
        if set(needed).issuperset(self.schema.names):
            needed = [*self.schema.names, *needed]
        return list(dict.fromkeys(needed))

    def _can_push_down(self, condition: Condition) -> bool:
        """Return True if the connector may apply a condition. In a file, a position may mean another column."""
        return not self._missing and condition.columns <= self._native and not has_position(condition.expression)

    def _read_file(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """Yield a file's batches. If Arrow fails, find out whether the file or the condition is at fault."""
        has_yielded = False
        try:
            for batch in self._connector.batches(index, columns, condition):
                has_yielded = True
                yield batch
        except pa.ArrowException:
            if condition is None:
                raise
            if not has_yielded:  # the caller applies the condition, which may fail only on Parquet's statistics
                yield from self._connector.batches(index, columns, None)
                return
            for batch in self._connector.batches(index, columns, None):
                filter_batch(batch, condition)
            raise

    def cells(self, name: str, members: Sequence[int] | None = None) -> Iterator[Any]:
        """Yield a column's cells. Of a partition column, yield one for each file, and open none."""
        if name not in self._partitions:
            yield from (batch.column(0) for batch in self.batches([name], members=members))
        elif chosen := range(len(self._files)) if members is None else members:
            yield pa.array([self._partition_scalars(index)[name] for index in chosen])

    def _convert_declared(self, batch: Any) -> Any:
        """Apply the option ``missing``, and convert the columns that the connector has read as another type."""
        for index, name in enumerate(batch.schema.names):
            if name in self._types and name not in self._native:
                batch = batch.set_column(index, name, self._convert(name, batch.column(index)))
            elif self._missing and name in self.schema.names:
                cells = batch.column(index).cast(self.schema.field(name).type)
                batch = batch.set_column(index, name, self._missing.clear(cells))
        return batch

    def _convert(self, name: str, cells: Any) -> Any:
        if (kind := self._types.get(name)) is None:
            return cells.cast(self.schema.field(name).type)
        cells = self._missing.clear(cells)
        if name in self._checks:
            return self._missing.clear(self._checks[name].observe(cells))
        values = self._missing.clear(convert(name, cells, kind, self._options))
        if self._is_checked or name in self.read_warnings:
            return values
        # An earlier release may have published cells that `check` would mark or refuse. They stay readable.
        if message := describe_correction(name, cells, kind) or describe_misreading(name, cells, kind):
            self.warn_once(name, message)
        return values

    @contextmanager
    def _reading(self, index: int) -> Iterator[None]:
        try:
            yield
        except pa.ArrowException as error:
            raise NotATable(f"{self._files[index].name}: {error}") from None

    def _may_match(self, index: int, conditions: Sequence[Condition]) -> bool:
        """Return True if a file's partition values meet the conditions."""
        with self._reading(index):
            return (
                len(filter_batch(make_batch(_repeated(self._partition_scalars(index), 1), 1), all_of(conditions))) > 0
            )

    def _partition_scalars(self, index: int) -> dict[str, Any]:
        return {name: self._convert(name, cells)[0] for name, cells in self._partition_cells(index).items()}

    def _partition_cells(self, index: int) -> dict[str, Any]:
        values = partition_values(self._files[index].name) if self._partitions else {}
        values |= self._labels.of(self._files[index].name)
        return {name: pa.array([values.get(name)]) for name in self._partitions}


def all_of(conditions: Sequence[Condition]) -> Any:
    """Return the conjunction as an Arrow expression, or None if there are no conditions."""
    return functools.reduce(operator.and_, [each.expression for each in conditions]) if conditions else None


def _repeated(scalars: dict[str, Any], count: int) -> dict[str, Any]:
    return {name: pa.repeat(value, count) for name, value in scalars.items()}


def _all_equal(column: Any, text: str | None) -> bool:
    if text is None:
        return True
    try:
        return pc.all(pc.fill_null(pc.equal(column, pa.scalar(text).cast(column.type)), False)).as_py() is not False
    except pa.ArrowException:
        return False
