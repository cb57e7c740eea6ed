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


def make_batch(columns: dict[str, Any], rows: int) -> Any:
    """Build a batch that keeps its row count even if it has no columns."""
    return pa.record_batch(columns) if columns else pa.record_batch({"": pa.nulls(rows)}).select([])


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
