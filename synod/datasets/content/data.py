"""`Data`, the handle that ``Metadata.open`` returns: a data set version's files, table, splits and samples."""

from __future__ import annotations

import functools
import io
import pickle
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import filterfalse
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, Final, Literal, SupportsIndex, cast

import msgspec
from msgspec.structs import replace

from replica.extras import extra
from replica.text.asset_names import part_name
from synod.datasets.content.cache import Cache
from synod.datasets.content.declarations import Declarations, as_uploaded
from synod.datasets.content.layouts.class_directories import ClassLabels
from synod.datasets.content.layouts.discovery import describe, is_auxiliary
from synod.datasets.content.layouts.labelled_files import LabelledFiles
from synod.datasets.content.layouts.media_layouts import LIST_ADVICE
from synod.datasets.content.layouts.sample_discovery import is_media
from synod.datasets.content.layouts.splits import SEVERAL_SPLITS, splits_by_name
from synod.datasets.content.manifest import LAYOUT, MANIFEST, PATH, UNLABELLED_LAYOUT, VALUE_RULES, Manifest
from synod.datasets.content.options import ReadOptions, is_guess, read_options
from synod.datasets.content.reading.fileset import FileSet
from synod.datasets.content.reading.prefetcher import Prefetcher
from synod.datasets.content.samples import Files, FileSamples, JoinedFiles, Rows, Samples, Shard, Transform
from synod.datasets.interfaces import ANNOTATION, SPLIT
from synod.filestore.errors import ContentError, MissingLibrary, NoData, NotATable, warn_about
from synod.filestore.files import File
from synod.filestore.listing import abbreviate

if TYPE_CHECKING:
    from synod.datasets.content.tables.column_types import ColumnType
    from synod.datasets.content.tables.filters import Condition, FilterColumns
    from synod.datasets.content.tables.joins import JoinedTable
    from synod.datasets.content.tables.table import Table
    from synod.datasets.interfaces import Artifact

BATCH_ROWS: Final = 65_536
ROWS_ALL: Final = 1 << 62

JOINED_TYPES: Final = {ANNOTATION, SPLIT}
"""Artifact types whose rows are joined to those of a package's data set."""


class Data:
    """The data of a version, as returned by ``md.open("name@1.0.0")``. All reads are lazy.

    It can be pickled and used in child processes, such as the workers of a data loader.
    """

    def __init__(
        self,
        artifact: Artifact,
        parts: Iterable[Artifact] = (),
        *,
        cache: Cache | None = None,
        storage_options: Mapping[str, Any] | None = None,
    ) -> None:
        self.artifact = artifact
        self.cache = cache if cache is not None else Cache()
        self._options = dict(storage_options or {})
        self.parts: dict[str, Data] = {
            each.label.partition(":")[2]: Data(each, cache=self.cache, storage_options=storage_options)
            for each in parts
        }
        """The versions that a package pins, keyed by ``name@version``."""
        self._split: str | None = None
        """The selected split of the directory."""
        self._package_split: str | None = None
        """The selected split among those that a package's parts define."""
        self._declared = Declarations()

    def __reduce__(self) -> tuple[Any, ...]:
        arguments = self.artifact, self.parts, self.cache, self._options, self._split, self._package_split
        return _rebuild, arguments, {"_declared": self._declared}

    def __repr__(self) -> str:
        names = ", ".join(self.parts) or self.artifact.uri
        return f"<{self.name}: {names}>"

    @property
    def id(self) -> int:
        """The version's id, by which the metadata store accepts the data in place of the version."""
        return self.artifact.id

    @property
    def name(self) -> str:
        """The version's name, such as ``hospital@1.0.0``."""
        return self.artifact.name or self.artifact.label

    # ---------------------------------------------------------------------------------------------------------- files

    @functools.cached_property
    def manifest(self) -> Manifest:
        """The list of files and how to read them. For a version without a manifest, the whole file is read once.

        Raises:
            NoData: the version has no URI.
            Unchecked: the version has no digest.
            Changed: the file does not match the digest.
        """
        if not self.artifact.uri:
            hint = f": open one of {', '.join(self.parts)}" if self.parts else ""
            raise NoData(f"{self.name} is {self.artifact.state} and names no data{hint}")
        return self._fileset.manifest

    @functools.cached_property
    def _fileset(self) -> FileSet:
        found = self.artifact
        return FileSet(
            found.uri, found.digest, found.custom, label=self.name, cache=self.cache, storage_options=self._options
        )

    @property
    def files(self) -> tuple[File, ...]:
        """The files, with their sizes and digests."""
        if self._is_package_of_files and self._file_joins:
            samples = self._by_file()
            return tuple(dict.fromkeys(map(samples.file, range(len(samples)))))
        if self._split is None:
            return (self._base if self._is_package_of_files else self).manifest.files
        return self._base._split_files[self._split]

    def open(self, name: str | None = None) -> BinaryIO:
        """Open a file for binary reading. ``name`` is required if there are several files. Raises `NoData`."""
        file = self.files[0] if name is None and len(self.files) == 1 else self._by_name.get(name or "")
        if file is None:
            problem = f"specify a file of {self.name}" if name is None else f"{self.name} has no file {name!r}"
            raise NoData(f"{problem}: there are {abbreviate(list(self._by_name), 10)}")
        return cast("BinaryIO", io.BufferedReader(self._base._fileset.open(file)))

    @functools.cached_property
    def _by_name(self) -> dict[str, File]:
        return {file.name: file for file in self.files}

    # --------------------------------------------------------------------------------------------------------- splits

    @property
    def splits(self) -> dict[str, Data]:
        """The splits by name, such as ``train`` and ``test``: a package's own, or else those of the directory."""
        own = self._package_splits
        names = [name for name in own if self._may_select(own, name)] or self._base._split_files
        return {name: self.split(name) for name in names}

    def _may_select(self, own: dict[str, str], name: str) -> bool:
        """Return False if selecting a split would undo the selection of another part, and yield samples outside it."""
        return self._package_split is None or own[name] == own[self._package_split]

    def split(self, name: str | int) -> Data:
        """Return the data of one split. Raises `NoData`, and `WrongKey` if a package's part cannot be applied."""
        name, own, directories = str(name), self._package_splits, self._base._split_files
        if name not in own and name not in directories:
            known = ", ".join({**own, **directories})
            raise NoData(f"{self.name} has no split {name!r}; it has {known or 'none'}")
        if name not in own:
            self._base._require_one_reading(about=SEVERAL_SPLITS)
        view = Data(self.artifact, cache=self.cache, storage_options=self._options)
        view.parts, view._split, view._package_split = self.parts, self._split, self._package_split
        view._declared = self._declared
        if name not in own:
            view._split = name
            self._base._warn_of_list(name)
        elif name in directories and self.is_table and self._split is None:
            view._split = name  # both apply, because either alone may hold samples that the other sets aside
            if self._may_select(own, name):
                view._package_split = name
        elif self._may_select(own, name):
            view._package_split = name
        else:
            raise NoData(
                f"{name!r} and {self._package_split!r} are splits of different parts of {self.name}, and only one can "
                "be selected: select the other with filters=, or publish their intersection as a split"
            )
        # Shares the manifest, which may list a million files, and the tables of a package.
        shared = ("_base", "_row_joins", "_file_joins")
        vars(view).update({name: value for name, value in vars(self).items() if name in shared})
        return view

    def _warn_of_list(self, split: str) -> None:
        """Warn if a split of media consists of other files, which presumably list its samples."""
        names = [file.name for file in self._split_files[split]]
        if self.is_table or any(map(is_media, names)) or sum(map(is_media, self._by_name)) <= len(names):
            return
        problem = f"the split {split!r} has only {abbreviate(names, 3)}, and none of the media"
        warn_about(self.name, f"{problem}: {LIST_ADVICE}")

    def _sections(self) -> list[Data]:
        """Return the splits if they cannot be read as one, and otherwise just this data."""
        table = self._base._table_manifest.table
        joins = (self._row_joins if self.is_table else self._file_joins) if self._joined_parts else []
        if self._package_split is None and sum(each.is_split and not each.names for each in joins) > 1:
            return [self.split(n) for n, label in self._package_splits.items() if part_name(label) == n]
        if table is not None and len(table.splits) > 1 and not self.split_name:
            return [self._view(self.parts, self._declared, name) for name in table.splits]
        return [self]

    @property
    def _package_splits(self) -> dict[str, str]:
        if not any(part.artifact.type == SPLIT and part.artifact.uri for part in self.parts.values()):
            return {}
        joins = self._row_joins if self.is_table else self._file_joins
        from synod.datasets.content.tables.packages import named_splits

        return named_splits(joins)

    @functools.cached_property
    def _split_files(self) -> dict[str, tuple[File, ...]]:
        manifest = self._table_manifest
        if (table := manifest.table or manifest.samples) is not None:
            kinds = [table.members, *(manifest.samples.companions.values() if manifest.samples else ())]
            numbers = {name: [kind[each] for kind in kinds for each in found] for name, found in table.splits.items()}
            return {
                name: tuple(manifest.files[number] for number in dict.fromkeys(found) if number >= 0)
                for name, found in numbers.items()
            }
        if manifest.format or not self._fileset.is_directory or manifest.options.splits is False:
            return {}
        named = splits_by_name([name for name in self._by_name if not is_auxiliary(name)])
        return {name: tuple(self._by_name[each] for each in found) for name, found in named.items()}

    @property
    def _members(self) -> Sequence[int] | None:
        """The positions of the table's files that are read; None for all."""
        table = self._base._table_manifest.table
        if table is not None and self._split is not None:
            return table.splits[self._split]
        if table is not None and len(table.splits) > 1 and self._package_split is None:
            raise self._unmerged(list(table.splits))
        return None

    def _unmerged(self, splits: Sequence[str]) -> ContentError:
        return ContentError(
            f"{self.name} has the splits {', '.join(splits)}, which are not merged: choose one with "
            f"split({splits[0]!r}), or --split"
        )

    # ---------------------------------------------------------------------------------------------------------- table

    def with_options(self, options: ReadOptions | Mapping[str, Any]) -> Data:
        """Return the same data, read with further options. The version does not change.

        Args:
            options: any of ``types``, ``missing`` and ``century``, as in ``{"types": {"opened": "%d.%m.%Y"}}``. For
                files that were uploaded, and so have no read options, also ``encoding``, ``header``, ``skip_rows``,
                ``separator``, ``quoting`` and ``splits``.

        Raises:
            ContentError: another option is given, or ``types`` names an unknown column.
        """
        given = read_options(options)
        return self if given == ReadOptions() else self._declaring(self._declared.adding(given))

    def _declaring(self, declared: Declarations) -> Data:
        parts = dict(self.parts)
        for name, part in parts.items():
            if part is self._base or (part.artifact.uri and part.is_table):
                own = declared.for_columns(part.schema.names) if declared.options.types else declared
                parts[name] = part._declaring(own)
        view = self._view(parts, declared, self._split)
        if declared.options.types:
            view._select_schema(declared.options.types)
        return view

    def _view(self, parts: dict[str, Data], declared: Declarations, split: str | None) -> Data:
        view = _rebuild(self.artifact, parts, self.cache, self._options, split, self._package_split)
        view._declared = declared
        return view

    @functools.cached_property
    def _table_manifest(self) -> Manifest:
        """The manifest with a table description, and with what the reader has declared."""
        return self._declared.apply(self._described_manifest, is_upload=not self.manifest.format)

    @property
    def _described_manifest(self) -> Manifest:
        """The manifest with a table description. If publication stored none, it is computed once per machine."""
        manifest = self.manifest
        if self._is_described:
            return manifest
        layout = LAYOUT if manifest.find_labels else UNLABELLED_LAYOUT
        cache_key = f"table {layout} of {self._fileset.cache_key} {manifest.files[0].name if manifest.files else ''}"
        cache_key += f" with {(options := self._declared.upload_options)}"
        if (cached := self.cache.note(cache_key)) is not None:
            found = replace(msgspec.json.decode(cached, type=Manifest), files=manifest.files)
        else:
            found = describe(
                manifest.files,
                self._fileset.open,
                ReadOptions(**options),
                directory=self._fileset.is_directory,
                find_labels=manifest.find_labels,
            )
            found = as_uploaded(found)
            self.cache.keep_note(cache_key, msgspec.json.encode(replace(found, files=())))
        for message in filterfalse(is_guess, found.warnings):
            warn_about(self.name, message)
        return found

    @property
    def _is_described(self) -> bool:
        """True if publishing has stored how the files are read."""
        return bool(self.manifest.format) or self.manifest.options.format == "files"

    def _require_one_reading(self, about: str = "") -> None:
        """Raise `NotATable` if publishing would refuse these uploaded files for a guess with the text ``about``."""
        warnings = () if self._is_described else self._table_manifest.warnings
        if guess := next((each for each in warnings if is_guess(each) and about in each), None):
            raise NotATable(
                f"{self.name}: {guess}. Pass that option to with_options(), or download the data and publish it"
            )

    @property
    def is_table(self) -> bool:
        """True if the files hold a table."""
        return bool(self._base._table_manifest.format)

    @property
    def classes(self) -> tuple[str, ...]:
        """The sorted names of the class directories, which a sample's ``label`` indexes; the same in all splits."""
        manifest = self._base._table_manifest
        layout = manifest.table or manifest.samples
        return () if layout is None else ClassLabels(layout.classes).names

    @property
    def options(self) -> ReadOptions:
        """The read options that are stored with the version."""
        return self._base._table_manifest.options

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings issued at publication about unusual readings and skipped files."""
        return self._base._table_manifest.warnings

    @functools.cached_property
    def _table(self) -> Table:
        if not self._table_manifest.format:
            problem = f"{self.name} is not a table: read its files one by one (files, open, by_file)"
            raise NotATable("; ".join([problem, *self._table_manifest.warnings]))
        self._require_one_reading()
        with extra("data"):
            from synod.datasets.content.tables.table import Table

        prefetcher = Prefetcher(self._fileset)
        unchecked = self._declared.options.types.keys() - self._declared.unconverted
        return Table(self._table_manifest, prefetcher.open, prefetcher.expect, label=self.name, unchecked=unchecked)

    @functools.cached_property
    def _base(self) -> Data:
        """The version that supplies the rows: a package's data set, or else this version."""
        if not self.parts:
            return self
        found = [each for each in self.parts.values() if each.artifact.type not in JOINED_TYPES]
        if len(found) != 1:
            raise ContentError(f"{self.name} has no single table: read one of its parts, {', '.join(self.parts)}")
        return found[0]._base

    @property
    def _is_package_of_files(self) -> bool:
        return len(self.parts) - len(self._joined_parts) == 1 and not self.is_table

    @functools.cached_property
    def _row_joins(self) -> list[JoinedTable]:
        """The package's annotations and splits, keyed for its rows."""
        table = self._base._table
        from synod.datasets.content.tables.packages import join_to_rows

        return join_to_rows(self.parts, table, self._base.manifest.key)

    @functools.cached_property
    def _file_joins(self) -> list[JoinedTable]:
        """The package's annotations and splits, keyed for its files."""
        if not any(part.artifact.uri or part.artifact.type == SPLIT for part in self._joined_parts):
            return []
        samples = self._base._by_file().describe()
        from synod.datasets.content.tables.packages import join_to_files

        return join_to_files(self.parts, samples)

    def _describe_unassigned(self, outdated: Collection[str]) -> list[str]:
        """Describe the samples that a package's splits omit; see `describe_unassigned`."""
        from synod.datasets.content.tables.packages import describe_unassigned

        if self.is_table:
            return describe_unassigned(self._row_joins, self._base._table.batches, outdated)
        return describe_unassigned(self._file_joins, lambda _: [self._base._by_file().describe()], outdated)

    @property
    def _joined_parts(self) -> list[Data]:
        return [part for part in self.parts.values() if part.artifact.type in JOINED_TYPES]

    @functools.cached_property
    def _joined_tables(self) -> list[JoinedTable]:
        return self._selecting(self._row_joins)

    def _selecting(self, joins: list[JoinedTable]) -> list[JoinedTable]:
        if self._package_split is None:
            return joins
        from synod.datasets.content.tables.packages import select_split

        return select_split(joins, self._package_split)

    def _verbatim(self) -> Data:
        """Return a view in which the cells of delimited text are not converted, as error detection reads a file."""
        base, manifest = self._base, self._base._table_manifest
        if manifest.format != "csv" or self._joined_tables:
            return self
        form = manifest.form | {"columns": [(name, "string") for name, _ in manifest.form["columns"]], "text": True}
        base._require_one_reading()
        view = Data(base.artifact, cache=self.cache, storage_options=self._options)
        view._split = self._split
        table = manifest.table and replace(manifest.table, date_formats={})
        options = replace(manifest.options, types={}, missing=None)
        vars(view)["_table_manifest"] = replace(manifest, form=form, options=options, table=table)
        return view

    def _origin(self, column: str) -> tuple[Table, str]:
        """Return the table that supplies a column, and the column's name there."""
        for joined in self._joined_tables:
            if column in joined.names:
                return self.parts[joined.label]._table, joined.names[column]
        return self._base._table, column

    def _column_type(self, column: str) -> ColumnType:
        table, name = self._origin(column)
        return table.column_type(name)._replace(name=column)

    def _categories(self, column: str) -> tuple[Any, ...]:
        table, name = self._origin(column)
        return table.categories(name)

    def _workbook_floats(self) -> Iterator[tuple[str, set[str]]]:
        """Yield columns, each with the text of cells that a workbook stores as fractional numbers."""
        yield from self._base._table.workbook_floats()
        for joined in self._joined_tables:
            renamed = {old: new for new, old in joined.names.items()}
            stored = self.parts[joined.label]._table.workbook_floats()
            yield from ((renamed[name], cells) for name, cells in stored if name in renamed)

    @property
    def key(self) -> tuple[str, ...]:
        """The columns that identify a row; empty if none were declared."""
        return self._base.manifest.key if self._base.manifest.unique else ()

    @property
    def split_name(self) -> str:
        """The name that was passed to `split`; empty for the whole version."""
        return "/".join(filter(None, (self._split, self._package_split)))

    def _all_rows(self) -> Any:
        """Return the rows of all splits."""
        import pyarrow as pa

        return pa.Table.from_batches(list(self._table.batches(self._table.schema.names)), self._table.schema)

    @property
    def schema(self) -> Any:
        """The Arrow schema. For a package it includes the columns of annotations and splits."""
        schema = self._base._table.schema
        for each in self._joined_tables:
            for field in each.schema:
                schema = schema.append(field)
        return schema

    def batches(
        self, columns: Iterable[str] | None = None, filters: Any = None, *, rows: int = BATCH_ROWS
    ) -> Iterator[Any]:
        """Yield the rows as Arrow batches, in file order.

        Args:
            columns: the columns to read; all by default. Other columns of a Parquet file are not even fetched.
            filters: an Arrow expression, or a list such as ``[("age", ">", 30)]``, that rows must satisfy.
            rows: the maximum number of rows in a batch.

        Raises:
            Changed: a file does not match its digest.
            NoData: the version has no URI, or a file is missing.
            NotATable: the files cannot be read as a table.
            WrongKey: a package's split cannot be applied.
            ContentError: a column does not exist.
        """
        if rows < 1:
            raise ValueError(f"rows, the batch size, must be at least 1, not {rows}")
        wanted = self._select_schema(columns).names
        yield from self._scan(self._base._table, wanted, self._parse_filters(filters), rows)

    def _scan(self, table: Table, wanted: list[str], conditions: Sequence[Condition], rows: int) -> Iterator[Any]:
        """Implement `batches` on the data set's table, however that opens its files."""
        from synod.datasets.content.tables.filters import filter_batch
        from synod.datasets.content.tables.packages import check_row_matches, require_named
        from synod.datasets.content.tables.table import all_of

        own = table.schema.names
        pushed_down = [each for each in conditions if each.columns.issubset(own)]
        after_join = [each for each in conditions if not each.columns.issubset(own)]
        needed = set(wanted).union(*(each.columns for each in after_join), *(each.key for each in self._joined_tables))
        for read in table.batches(
            [name for name in dict.fromkeys([*own, PATH]) if name in needed], pushed_down, self._members
        ):
            batch = read
            for each in self._joined_tables:
                batch = each.join(batch)
            batch = filter_batch(batch, all_of(after_join))
            require_named(self._joined_tables, batch)
            batch = batch.select(wanted)
            for begin in range(0, len(batch), rows):
                yield batch.slice(begin, min(rows, len(batch) - begin))
        check_row_matches(self._joined_tables, table)

    def _parse_filters(self, filters: Any) -> list[Condition]:
        columns = self._filter_columns
        from synod.datasets.content.tables.filters import parse_filters

        return parse_filters(filters, columns)

    @functools.cached_property
    def _filter_columns(self) -> FilterColumns:
        schema = self.schema
        from synod.datasets.content.tables.filters import FilterColumns

        return FilterColumns(schema, self._column_type, self._categories, self._cells)

    def _cells(self, column: str) -> Iterator[Any]:
        table, name = self._origin(column)
        return table.cells(name, self._members if table is self._base._table else None)

    def _select_schema(self, columns: Iterable[str] | None) -> Any:
        schema = self.schema
        if columns is None:
            return schema
        import pyarrow as pa

        names, known = [columns] if isinstance(columns, str) else list(columns), set(schema.names)
        if missing := [name for name in names if name not in known]:
            raise ContentError(f"{self.name} has no column {missing[0]!r}; it has {', '.join(schema.names)}")
        return pa.schema([schema.field(name) for name in names])

    def to_arrow(self, columns: Iterable[str] | None = None, filters: Any = None) -> Any:
        """Return the rows as an Arrow table; see `batches` for the arguments."""
        schema = self._select_schema(columns)
        import pyarrow as pa

        return pa.Table.from_batches(list(self.batches(schema.names, filters, rows=ROWS_ALL)), schema)

    def to_pandas(self, columns: Iterable[str] | None = None, filters: Any = None) -> Any:
        """Return the rows as a pandas DataFrame; see `batches` for the arguments.

        Columns have pandas' default types, so integers with nulls become floats, unless that would round them. For
        nullable types, call ``to_arrow().to_pandas(types_mapper=pandas.ArrowDtype)``.
        """
        table = self.to_arrow(columns, filters)
        from synod.datasets.content.tables.frames import to_pandas

        return to_pandas(table)

    # ------------------------------------------------------------------------------------------------- training loops

    def by_row(
        self, columns: Iterable[str] | None = None, filters: Any = None, *, transform: Transform | None = None
    ) -> Rows:
        """Return the rows as a sequence of dicts. The first call on a machine copies them into the cache.

        Args:
            columns: as in `batches`.
            filters: as in `batches`.
            transform: applied to each row on access, and therefore in the DataLoader's worker.
        """
        if isinstance(filters, Iterator):  # they are read more than once
            filters = list(filters)
        rows = Rows(functools.partial(self._materialize, self._select_schema(columns).names, filters), transform)
        if filters is None and self.parts:  # a filter may select a split by its column
            rows.mixed_splits = self._mixed_splits(self._row_joins)
        return rows

    def by_file(self, *, transform: Transform | None = None, all_files: bool = False) -> FileSamples:
        """Return the files, except READMEs and markers, as a sequence of dicts with ``name`` and ``content``.

        Class directories add ``label`` and ``label_name``. With metadata files, each row is a sample with its columns.
        A package applies its splits and adds the columns of its annotations, or raises `WrongKey`.

        Args:
            transform: applied to each sample on access.
            all_files: list every file on its own, also masks, label files and metadata files. These samples have
                only the labels of class directories.

        Raises:
            ContentError: the directory has several splits, and neither one of them nor ``all_files`` is chosen.
        """
        files = self._by_file(transform=transform, all_files=all_files)
        # The samples of a package say in a column which split they are in. Those of a directory do not.
        if files.mixed_splits and not all_files and not any(each.is_split for each in self._file_joins):
            raise self._unmerged(files.mixed_splits)
        return files

    def _by_file(self, *, transform: Transform | None = None, all_files: bool = False) -> FileSamples:
        """Implement `by_file`, also for several splits."""
        if all_files:
            files = self._every_file(transform)
        elif not self._file_joins:
            files = self._unjoined_files(transform)
        else:
            from synod.datasets.content.tables.packages import apply

            base = self._unjoined_files(None)
            files = JoinedFiles(base, *apply(self._selecting(self._file_joins), base.describe()), transform)
        with suppress(NotATable, MissingLibrary):
            files.mixed_splits = self._mixed_splits([] if all_files else self._file_joins)
        return files

    def _mixed_splits(self, joins: list[JoinedTable]) -> tuple[str, ...]:
        """Return the splits whose samples are read together, given the package's parts that apply; none if just one."""
        splits = [each for each in joins if each.is_split]
        if self._split is not None or (splits and self._package_split is not None):
            return ()
        # A part that only lists samples is a selection itself, and the parts overrule the directories.
        names = max((tuple(each.split_names) for each in splits), key=len) if splits else tuple(self._base._split_files)
        return names if len(names) > 1 and all(each.names for each in splits) else ()

    def _every_file(self, transform: Transform | None) -> FileSamples:
        base = self._base
        files = base.files if self._split is None else self._files_of_split()
        if base._fileset.is_directory:
            files = tuple(file for file in files if not is_auxiliary(file.name))
        layout = base.manifest.table or base.manifest.samples
        return Files(base._fileset, files, transform, layout.classes if layout else None)

    def _files_of_split(self) -> tuple[File, ...]:
        """Return the files of the split's samples, and those that belong to no sample but lie in its directories."""
        base, own = self._base, set(self.files)
        assigned = {file for files in base._split_files.values() for file in files}
        named = set(splits_by_name(list(base._by_name)).get(self._split or "", ()))
        companions = base._companions_of(own)
        return tuple(f for f in base.files if f in own or f in companions or (f.name in named and f not in assigned))

    def _companions_of(self, files: set[File]) -> set[File]:
        layout, known = self.manifest.samples, self.manifest.files
        if layout is None:
            return set()
        pairs = (pair for numbers in layout.companions.values() for pair in zip(layout.members, numbers, strict=True))
        return {known[companion] for member, companion in pairs if companion >= 0 and known[member] in files}

    def _unjoined_files(self, transform: Transform | None) -> FileSamples:
        base = self._base
        manifest = base.manifest
        if manifest.find_labels:
            with suppress(NotATable, MissingLibrary):  # the files of an unreadable table are still files
                manifest = base._table_manifest
        if manifest.samples is not None:
            base._require_one_reading()
            return LabelledFiles(base._fileset, manifest.samples, self._split, transform)
        files = base.files if self._split is None else base._split_files[self._split]
        if base._fileset.is_directory:
            files = tuple(file for file in files if not is_auxiliary(file.name))
        return Files(base._fileset, files, transform, manifest.table.classes if manifest.table else None)

    def shard(
        self,
        *,
        seed: int | None = None,
        rank: int | None = None,
        world_size: int | None = None,
        remainder: Literal["keep", "drop", "pad"] = "keep",
    ) -> Shard:
        """Return this rank's share of the rows, or of the files if there is no table; see `Samples.shard`."""
        return self._samples.shard(seed=seed, rank=rank, world_size=world_size, remainder=remainder)

    def __len__(self) -> int:
        """The number of rows, or of files if there is no table."""
        return self._length

    def __bool__(self) -> bool:
        return True

    def __getitem__(self, index: SupportsIndex | slice) -> Any:
        """A sample of `by_row`, or of `by_file` if there is no table."""
        return self._samples[index]

    def __iter__(self) -> Iterator[Any]:
        if not self.is_table:
            return iter(self._samples)
        return (row for batch in self.batches(rows=1024) for row in batch.to_pylist())

    def __getitems__(self, indices: Sequence[SupportsIndex]) -> list[Any]:
        """A batch of samples, as PyTorch's DataLoader requests it."""
        if type(self).__getitem__ is not Data.__getitem__:  # the loader would bypass the override
            return [self[each] for each in indices]
        return self._samples.__getitems__(indices)

    @functools.cached_property
    def _samples(self) -> Samples:
        return self.by_row() if self.is_table else self.by_file()

    @functools.cached_property
    def _length(self) -> int:
        manifest = self._base._table_manifest
        if not manifest.format:
            return len(self._by_file())
        if manifest.table is None or self.parts:
            return sum(map(len, self.batches([], rows=ROWS_ALL)))
        self._require_one_reading()
        members, rows = self._members, manifest.table.rows
        return sum(rows) if members is None else sum(rows[each] for each in members)

    def _materialize(self, columns: list[str], filters: Any) -> Path:
        import pyarrow as pa

        schema, table, conditions = self._select_schema(columns), self._base._table, self._parse_filters(filters)
        try:
            expressions = [pickle.dumps(each.expression) for each in conditions]
        except pa.ArrowNotImplementedError as error:
            raise ContentError(f"by_row cannot cache this filter ({error}): refer to its columns by name") from None
        joins = self._package_split, [(each.label, each.key) for each in self._joined_tables]
        key = repr((self._identity, self._split, columns, expressions, joins))

        def write(file: Any) -> None:
            with pa.ipc.new_stream(file, schema) as writer:
                for batch in self._scan(table, columns, conditions, BATCH_ROWS):
                    writer.write_batch(batch)
            if table.read_warnings:
                self.cache.keep_note(f"warnings of {key}", msgspec.json.encode(table.read_warnings))

        path = self.cache.derived(key, write)
        for name, message in msgspec.json.decode(self.cache.note(f"warnings of {key}") or b"{}").items():
            table.warn_once(name, message)
        return path

    @property
    def _identity(self) -> tuple[Any, ...]:
        """Everything that determines the rows."""
        parts = [(name, part.artifact.type, part._identity) for name, part in self.parts.items()]
        described = self.artifact.custom.get(MANIFEST) or self.artifact.uri
        return VALUE_RULES, self.artifact.digest, described, parts, self._declared


def _rebuild(  # noqa: PLR0917 - pickles pass them by position
    artifact: Artifact,
    parts: dict[str, Data],
    cache: Cache,
    options: dict[str, Any],
    split: str | None = None,
    package_split: str | None = None,
) -> Data:
    """Unpickle a `Data`."""
    data = Data(artifact, cache=cache, storage_options=options)
    data.parts.update(parts)
    data._split, data._package_split = split, package_split
    return data
