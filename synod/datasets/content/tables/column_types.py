"""`ColumnType`: what publishing or a reader has decided about a column, besides its Arrow type."""

from __future__ import annotations

import shlex
from typing import NamedTuple

from synod.datasets.content.manifest import Manifest
from synod.datasets.content.options import ReadOptions, declared_decimal


class ColumnType(NamedTuple):
    """The facts that filters and constraints need to compare a column's values."""

    name: str
    is_declared: bool = False
    """True if the option ``types`` names the column. Its text is then text for certain."""
    notation: str = ""
    """The parsed type that describes how the file writes the values, such as ``%d.%m.%Y`` or ``number_comma``."""
    is_spelt: bool = False
    """True if the format has no types and no null, so that any value may have been written as text."""
    missing: tuple[str, ...] = ()
    century: int | None = None

    def flag(self, kind: str) -> str:
        """Return the flag that declares a type for the column."""
        return f"--type {shlex.quote(f'{self.name}={kind}')}"


def column_type(name: str, options: ReadOptions, file_format: str, inferred: str = "") -> ColumnType:
    """Describe a column. ``inferred`` is its entry in `inferred_types`."""
    kind = options.types.get(name, inferred)
    notation = kind if kind.startswith("number") or "%" in kind else ""
    if not notation and (inferred == "comma" or (file_format == "csv" and declared_decimal(options) == ",")):
        notation = "number_comma" if kind in {"comma", "double", "int64"} else ""
    is_spelt = file_format in {"csv", "excel"}
    return ColumnType(name, name in options.types, notation, is_spelt, options.missing or (), options.century)


def inferred_types(manifest: Manifest) -> dict[str, str]:
    """Return by column what inference has chosen for text: a key of `type_inference.TYPES`, or a format of dates."""
    kinds: dict[str, str] = {} if manifest.form.get("text") else dict(manifest.form.get("columns", ()))
    return kinds | ({} if manifest.table is None else manifest.table.date_formats)
