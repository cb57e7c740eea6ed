"""Gives the detector's table the values that a gate would compare, so that the detector's own parsing decides none."""

from __future__ import annotations

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from synod.datasets.content.connectors.missing_cells import MissingCells
from synod.datasets.content.connectors.type_inference import TYPES, blank_out, convert_column
from synod.datasets.content.tables.checked import CheckedTable, convert_declared
from synod.datasets.content.tables.column_types import column_type
from synod.datasets.content.tables.declared_types import convert
from synod.datasets.content.tables.type_decision import infer_text_types
from synod.datasets.detection.cells import Column
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.table import Table


def decided_values(table: Table) -> CheckedTable:
    """Return the values of a version or a typed file, or else convert the cells' text as publishing would.

    Raises:
        Undecidable: a declared type would misread a whole column.
    """
    if table.checked is not None:
        return table.checked
    declared = {normalize_text(name): kind for name, kind in table.options.types.items()}
    options = replace(table.options, types={name: kind for name, kind in declared.items() if name in table.names})
    file_format = options.format or "arrow"  # a frame can hold nulls
    stored = {each.name: found for each in table.columns if (found := _stored_values(each)) is not None}
    texts = {each.name: pa.array(each.values, pa.string()) for each in table.columns if each.name not in stored}
    undeclared = {name: cells for name, cells in texts.items() if name not in options.types}
    kinds = infer_text_types(undeclared, options, {options.separator or ""})
    for name, kind in kinds.items():
        cells = blank_out(texts[name], options.missing or ())
        texts[name] = (
            convert_column(cells, kind, options.thousands) if kind in TYPES else convert(name, cells, kind, options)
        )
    missing, values = MissingCells(options), stored | texts
    rows = pa.table({each.name: missing.clear(values[each.name]).take(each.codes) for each in table.columns})
    types = {name: column_type(name, options, file_format, kinds.get(name, "")) for name in table.names}
    return convert_declared(CheckedTable(rows, types), options, file_format)


def _stored_values(column: Column) -> pa.Array | None:
    """Return the distinct values of a column that a frame or a workbook stores with a type."""
    if column.categories and (column.typed is None or column.typed.family == "number"):
        ranks = {category: rank for rank, category in enumerate(column.categories)}
        indices = pa.array([ranks.get(each) for each in column.values], pa.int32())
        order = pa.array(column.categories)
        return pa.DictionaryArray.from_arrays(
            indices, order.cast(pa.float64()) if column.typed else order, ordered=True
        )
    if column.typed is not None and not column.typed.is_spelt:
        return column.typed.array
    if column.floats and not column.is_unparsed and column.floats.issuperset(filter(None, column.values)):
        return pa.array(np.array([each or "nan" for each in column.values], float))
    return None
