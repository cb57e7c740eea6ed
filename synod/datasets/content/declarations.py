"""`Declarations`: the read options that a reader adds to those of a stored version."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from synod.datasets.content.manifest import DECIDED_LAYOUT, Manifest
from synod.datasets.content.options import ReadOptions
from synod.filestore.errors import ContentError

UPLOAD_OPTIONS: Final = ("encoding", "header", "skip_rows", "separator", "quoting", "splits")
"""They decide which rows and columns a table has, so a reader can set them only if it was not published with any."""
READER_OPTIONS: Final = ("types", "missing", "century", *UPLOAD_OPTIONS)


class Declarations(msgspec.Struct, frozen=True):
    """What a reader has declared about a table."""

    options: ReadOptions = msgspec.field(default_factory=ReadOptions)
    unconverted: frozenset[str] = frozenset()
    """The columns that are read as the files store them, so that a check can convert them cell by cell."""

    def adding(self, given: ReadOptions) -> Declarations:
        """Return these declarations with more. Raises `ContentError` for an option that a reader cannot set."""
        stated = msgspec.to_builtins(given)
        if fixed := [name for name in stated if name not in READER_OPTIONS]:
            raise ContentError(
                f"a version is read with the option {fixed[0]} that it was published with. A reader can set only "
                f"types, missing and century, and for an uploaded file {', '.join(UPLOAD_OPTIONS)}"
            )
        return replace(self, options=_merge(self.options, given))

    @property
    def upload_options(self) -> dict[str, Any]:
        """Those of `UPLOAD_OPTIONS` that are set."""
        return _upload_options(self.options)

    def for_columns(self, names: Collection[str]) -> Declarations:
        """Return the declarations for one part of a package."""
        types = {name: kind for name, kind in self.options.types.items() if name in names}
        return replace(self, options=replace(self.options, types=types))

    def apply(self, manifest: Manifest, *, is_upload: bool) -> Manifest:
        """Return the manifest by which the reader sees a table. Raises `ContentError`."""
        if self.options == ReadOptions() or not manifest.format:
            return manifest
        if not is_upload and (name := next(iter(self.upload_options), None)):
            raise ContentError(f"a version keeps the {name} that it was published with: leave out the option {name}")
        converted = {kind for name, kind in self.options.types.items() if name not in self.unconverted}
        if "number_comma" in converted and manifest.format in {"excel", "json"}:
            raise ContentError("number_comma would misread a stored 1.234, so declare it when you publish this format")
        options, names = _merge(manifest.options, self.options), set(self.options.types)
        options = replace(options, types={n: kind for n, kind in options.types.items() if n not in self.unconverted})
        table = manifest.table
        if table is not None:
            table = replace(
                table,
                date_formats={name: kind for name, kind in table.date_formats.items() if name not in names},
                partitions={name: "string" if name in names else kind for name, kind in table.partitions.items()},
            )
        layout = max(manifest.layout, DECIDED_LAYOUT if self.options.missing else 0)
        return replace(manifest, layout=layout, options=options, table=table, form=_as_text(manifest, names))


def _merge(old: ReadOptions, new: ReadOptions) -> ReadOptions:
    return replace(
        old,
        types=old.types | new.types,
        missing=tuple(dict.fromkeys((*(old.missing or ()), *(new.missing or ())))) or None,
        century=new.century or old.century,
        **_upload_options(new),
    )


def _upload_options(options: ReadOptions) -> dict[str, Any]:
    return {name: value for name in UPLOAD_OPTIONS if (value := getattr(options, name)) is not None}


def _as_text(manifest: Manifest, names: Collection[str]) -> dict[str, Any]:
    """Return a form under which the connector leaves some columns as the files write them."""
    form = manifest.form
    if "columns" in form:
        return form | {"columns": [(name, "string" if name in names else kind) for name, kind in form["columns"]]}
    if manifest.format != "json":
        return form
    import pyarrow as pa

    from synod.datasets.content.connectors.schemas import decode_schema, encode_schema

    fields = [each.with_type(pa.string()) if each.name in names else each for each in decode_schema(form["schema"])]
    return form | {"schema": encode_schema(pa.schema(fields))}


def as_uploaded(manifest: Manifest) -> Manifest:
    """Undo the conversions of layout 7. Uploaded files are described by each reader, and must keep their types."""
    if manifest.samples is not None and manifest.samples.metadata is not None:
        return replace(manifest, samples=replace(manifest.samples, metadata=as_uploaded(manifest.samples.metadata)))
    if manifest.table is None:
        return manifest
    form = _as_text(manifest, manifest.form.get("padded", ()))
    return replace(manifest, form=form, table=replace(manifest.table, date_formats={}))
