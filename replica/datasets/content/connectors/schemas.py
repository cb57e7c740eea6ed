"""Arrow schemas as text for a manifest, and batches conformed to a schema."""

from __future__ import annotations

import base64
from typing import Any

import pyarrow as pa


def encode_schema(schema: Any) -> str:
    """A schema in Arrow's own encoding, as Base64."""
    return base64.b64encode(schema.serialize()).decode()


def decode_schema(text: str) -> Any:
    """The inverse of `encode_schema`."""
    return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(text)))


def batch_of(columns: dict[str, Any], rows: int) -> Any:
    """A batch that keeps its number of rows even without columns."""
    return pa.record_batch(columns) if columns else pa.record_batch({"": pa.nulls(rows)}).select([])


def conform(batch: Any, schema: Any) -> Any:
    """The batch with exactly this schema: missing columns are null. A cast that would change a value raises."""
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
