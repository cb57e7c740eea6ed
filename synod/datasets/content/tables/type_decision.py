"""Decides the types of a table's columns, once. Filters, constraints and profiles compare the values that result.

A declared type comes first, and then that of the earlier version. Otherwise a column of text is converted if it has
only one reading: by `type_inference` if programs write it so, and by `type_advice` if it holds other dates.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import pyarrow as pa
from msgspec.structs import replace

from synod.datasets.content.connectors.missing_cells import MissingCells
from synod.datasets.content.connectors.registry import FileWarn
from synod.datasets.content.connectors.type_inference import TypeInference, blank_out, resolve_types
from synod.datasets.content.manifest import DECIDED_LAYOUT, Manifest
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.column_types import inferred_types
from synod.datasets.content.tables.table import Table
from synod.datasets.content.tables.type_advice import examine_text
from synod.filestore.files import File


def decide_types(manifest: Manifest, open_file: Callable[[File], Any], warn: FileWarn) -> Manifest:
    """Complete the manifest of a table that a connector has learned, and verify its declared types.

    Raises:
        NotATable: a cell does not fit its declared or its earlier type.
    """
    options, is_spelt = manifest.options, manifest.format in {"csv", "excel"}
    needs_values = options.missing and (not is_spelt or MissingCells(options).numbers)
    if needs_values or manifest.form.get("padded"):
        manifest = replace(manifest, layout=DECIDED_LAYOUT)
    table = Table(manifest, open_file)
    manifest = replace(manifest, layout=table.check(warn), options=replace(options, earlier_types={}))
    if not (names := _undecided_columns(manifest, table)):
        return manifest
    formats, warnings = examine_text(table.batches(names), names, options, manifest.format)
    for message in warnings:
        warn("", message)
    if not formats or manifest.table is None:
        return manifest
    return replace(manifest, layout=DECIDED_LAYOUT, table=replace(manifest.table, date_formats=formats))


def _undecided_columns(manifest: Manifest, table: Table) -> list[str]:
    """Return the columns that are text only because the format has no other way to write their values."""
    if manifest.format not in {"csv", "excel", "json"} or manifest.form.get("text"):
        return []
    return [f.name for f in table.stored_schema if f.type == pa.string() and f.name not in manifest.options.types]


def earlier_types(manifest: Manifest) -> dict[str, str]:
    """Return the value of the option ``earlier_types`` under which a successor keeps a table's inferred types."""
    kinds = inferred_types(manifest)
    if manifest.format == "json":
        schema = Table(manifest, lambda _: None).stored_schema
        kinds = {field.name: "string" for field in schema if field.type == pa.string()} | kinds
    return {name: kind for name, kind in kinds.items() if name not in manifest.options.types}


def infer_text_types(columns: dict[str, Any], options: ReadOptions, separators: Collection[str]) -> dict[str, str]:
    """Return the `inferred_types` that publishing would give to columns of text in memory. None may be declared."""
    inferences = {name: TypeInference(name, options) for name in columns}
    for name, cells in columns.items():
        inferences[name].observe(cells)
    kinds = resolve_types(inferences, separators)
    for name in [name for name, kind in kinds.items() if kind == "string"]:
        batch = pa.record_batch({name: blank_out(columns[name], options.missing or ())})
        kinds |= examine_text([batch], [name], options, "csv")[0]
    return kinds
