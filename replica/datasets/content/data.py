"""What a version stands for: its files, and the table in them."""

from __future__ import annotations

import functools
import io
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, BinaryIO, Final, cast

import msgspec

from replica.datasets.content.cache import Cache
from replica.datasets.content.connectors import Connector, connector, format_of
from replica.datasets.content.errors import ContentError, NoData
from replica.datasets.content.fileset import FileSet
from replica.datasets.content.manifest import MANIFEST, File, Manifest
from replica.datasets.content.reading import Reader

if TYPE_CHECKING:
    from replica.datasets.content.joining import Joined
    from replica.metadata.model import Artifact

BATCH_ROWS: Final = 65_536
ROWS_ALL: Final = 1 << 62

PARTS_BESIDE: Final = {"synod.annotation", "synod.split"}
"""Types of versions whose rows stand beside those of a data set."""


class Data:
    """The data of a version; made by ``md.open("name@1.0.0")``. Nothing is read before it is asked for.

    May be pickled, and used by children of the process, as the workers of a data loader are.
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
        """What a package pins, by name and version."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (self.artifact, self.parts, self.cache, self._options)

    def __repr__(self) -> str:
        names = ", ".join(self.parts) or self.artifact.uri
        return f"<{self.name}: {names}>"

    @property
    def name(self) -> str:
        """The version's name, such as ``hospital@1.0.0``."""
        return self.artifact.name or self.artifact.label

    # ---------------------------------------------------------------------------------------------------------- files

    @functools.cached_property
    def manifest(self) -> Manifest:
        """The files and what is known of them; for a version without a manifest all of its file is read once.

        Raises:
            NoData: the version names no place.
            Unchecked: it names no digest.
            Changed: the file has another digest.
        """
        if not self.artifact.uri:
            hint = f": open one of {', '.join(self.parts)}" if self.parts else ""
            raise NoData(f"{self.name} is {self.artifact.state} and names no data{hint}")
        manifest = self._fileset.manifest
        if manifest.format or (manifest.layout == 1 and MANIFEST in self.artifact.custom):
            return manifest
        return msgspec.structs.replace(manifest, format=format_of([each.name for each in manifest.files]))

    @functools.cached_property
    def _fileset(self) -> FileSet:
        found = self.artifact
        return FileSet(
            found.uri, found.digest, found.custom, label=self.name, cache=self.cache, storage_options=self._options
        )

    @property
    def files(self) -> tuple[File, ...]:
        """The files, with their sizes and digests."""
        return self.manifest.files

    def open(self, name: str | None = None) -> BinaryIO:
        """Open a file to read its bytes; the name is needed where there are several. Raises `NoData`."""
        found = [each for each in self.files if name in {None, each.name}]
        if len(found) != 1:
            raise NoData(f"say which file of {self.name} is meant: {', '.join(each.name for each in self.files)}")
        return cast("BinaryIO", io.BufferedReader(self._opener(found[0])()))

    def _opener(self, file: File) -> Callable[[], Reader]:
        return functools.partial(self._fileset.open, file)

    @property
    def _openers(self) -> list[Callable[[], Reader]]:
        return [self._opener(each) for each in self.files]

    # ---------------------------------------------------------------------------------------------------------- table

    @functools.cached_property
    def _table(self) -> tuple[Connector, dict[str, Any]]:
        """The connector, and what it knows of the files."""
        manifest = self.manifest
        found = connector(manifest.format)
        if manifest.form or manifest.format == "parquet":
            return found, manifest.form
        about = f"form of {self.artifact.digest} as {manifest.format}"
        if (noted := self.cache.note(about)) is not None:
            return found, msgspec.json.decode(noted)
        form = found.learn(self._openers)
        self.cache.keep_note(about, msgspec.json.encode(form))
        return found, form

    @functools.cached_property
    def _base(self) -> Data:
        """Whose rows these are: of a package those of its data set."""
        if not self.parts:
            return self
        found = [each for each in self.parts.values() if each.artifact.type not in PARTS_BESIDE]
        if len(found) != 1:
            raise ContentError(f"{self.name} has no one table: read one of its parts, {', '.join(self.parts)}")
        return found[0]._base

    @functools.cached_property
    def _beside(self) -> list[Joined]:
        """The tables whose rows stand beside them."""
        from replica.datasets.content.joining import Joined

        taken, found = list(self._base._own_schema.names), []
        for name, part in self.parts.items():
            if part.artifact.type in PARTS_BESIDE and MANIFEST in part.artifact.custom and part.manifest.key:
                joined = Joined(part.to_arrow(), part.manifest.key, name, taken)
                taken += joined.names
                found.append(joined)
        return found

    @functools.cached_property
    def _own_schema(self) -> Any:
        found, form = self._table
        return found.schema(self._openers, form)

    @property
    def schema(self) -> Any:
        """Columns and types, as an Arrow schema; of a package those of its annotations and splits, too."""
        schema = self._base._own_schema
        for each in self._beside:
            for field in each.schema:
                schema = schema.append(field)
        return schema

    def batches(
        self, columns: Iterable[str] | None = None, filters: Any = None, *, rows: int = BATCH_ROWS
    ) -> Iterator[Any]:
        """The rows as Arrow batches, in the order of the files, each of at most ``rows``.

        Args:
            columns: only these; what nobody needs is not read, and in Parquet not fetched.
            filters: only rows of which these hold: an expression of Arrow, or a list such as ``[("age", ">", 30)]``.
            rows: at most so many in a batch.

        Raises:
            Changed, NoData: see `manifest`.
            NotATable: the files cannot be read as a table.
            ContentError: there is no such column.
        """
        from replica.datasets.content.conditions import columns_in, conditions_of, kept

        schema, base = self.schema, self._base
        wanted = schema.names if columns is None else _listed(columns)
        if missing := [name for name in wanted if name not in schema.names]:
            raise ContentError(f"{self.name} has no column {missing[0]!r}; it has {', '.join(schema.names)}")
        own = base._own_schema.names
        early, late, needed = None, None, set(wanted)
        for condition in conditions_of(filters):
            if (spoken := columns_in(condition, schema)) <= set(own):
                early = condition if early is None else early & condition
            else:
                late = condition if late is None else late & condition
            needed |= spoken
        for each in self._beside:
            needed.update(each.key)
        found, form = base._table
        for read in found.batches(base._openers, form, [name for name in own if name in needed], early):
            batch = read
            for each in self._beside:
                batch = each.beside(batch)
            batch = kept(batch, late).select(wanted)
            for begin in range(0, len(batch), rows):
                yield batch.slice(begin, rows)

    def to_arrow(self, columns: Iterable[str] | None = None, filters: Any = None) -> Any:
        """The rows as an Arrow table; see `batches`."""
        import pyarrow as pa

        names = self.schema.names if columns is None else _listed(columns)
        found = list(self.batches(names, filters, rows=ROWS_ALL))
        return pa.Table.from_batches(found, pa.schema([self.schema.field(name) for name in names]))

    def to_pandas(self, columns: Iterable[str] | None = None, filters: Any = None) -> Any:
        """The rows as a frame of pandas; see `batches`."""
        return self.to_arrow(columns, filters).to_pandas(date_as_object=False)


def _listed(columns: Iterable[str]) -> list[str]:
    return [columns] if isinstance(columns, str) else list(columns)


def _rebuild(artifact: Artifact, parts: dict[str, Data], cache: Cache, options: dict[str, Any]) -> Data:
    """What a pickled one is made of."""
    made = Data(artifact, cache=cache, storage_options=options)
    made.parts.update(parts)
    return made
