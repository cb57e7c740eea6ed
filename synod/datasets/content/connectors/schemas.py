"""Arrow schema helpers: encoding for the manifest, and casting batches to a schema."""

from __future__ import annotations

import base64
from typing import Any

import pyarrow as pa


def encode_schema(schema: Any) -> str:
    """Serialize a schema as Base64 of Arrow's IPC encoding."""
    return base64.b64encode(schema.serialize()).decode()


def decode_schema(text: str) -> Any:
    """The inverse of `encode_schema`."""
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text)))


def without_views(field: Any) -> Any:
    """Replace the string and binary views in a field's type. Polars exports them, and many of Arrow's kernels fail."""
    kind = field.type
    if pa.types.is_string_view(kind):
        kind = pa.large_string()
    elif pa.types.is_binary_view(kind):
        kind = pa.large_binary()
    elif pa.types.is_dictionary(kind):
        kind = pa.dictionary(kind.index_type, without_views(field.with_type(kind.value_type)).type, kind.ordered)
    elif pa.types.is_struct(kind):
        kind = pa.struct(map(without_views, kind))
    elif pa.types.is_map(kind):
        kind = pa.map_(without_views(kind.key_field), without_views(kind.item_field), kind.keys_sorted)
    elif pa.types.is_large_list(kind):
        kind = pa.large_list(without_views(kind.value_field))
    elif pa.types.is_list(kind) or pa.types.is_fixed_size_list(kind):
        kind = pa.list_(without_views(kind.value_field), getattr(kind, "list_size", -1))
    return field.with_type(kind)


def make_batch(columns: dict[str, Any], rows: int) -> Any:
    """Build a batch that keeps its row count even if it has no columns."""
    return pa.record_batch(columns) if columns else pa.record_batch({"": pa.nulls(rows)}).select([])


def empty_table(schema: Any) -> Any:
    """Build a table without rows. `Schema.empty_table` raises for a tensor that was made from a NumPy array."""
    return pa.table([pa.nulls(0, field.type) for field in schema], schema=schema)


def conform(batch: Any, schema: Any) -> Any:
    """Cast a batch to a schema, filling missing columns with nulls. A lossy cast raises."""
    if batch.schema.equals(schema):
        return batch
    if not len(schema):
        return batch.select([])
    present = set(batch.schema.names)
    columns = [
        batch.column(field.name).cast(field.type) if field.name in present else pa.nulls(len(batch), field.type)
        for field in schema
    ]
    return pa.record_batch(columns, schema=schema)
