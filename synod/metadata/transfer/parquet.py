"""Export and import as a directory of Parquet tables, one for each kind of record, for pandas, DuckDB or Spark.

The columns are the fields of the records, with nested values as JSON. Each metric point is one row.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, get_args

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from synod.metadata.transfer.files import TransferFileError, exported_to
from synod.metadata.transfer.records import End, PointsRecord, Record, TraceRecord, escape_floats, unescape_floats

ROW_BATCH: Final = 10_000
TRACE_BATCH: Final = 64
"""A trace's row may hold megabytes."""

_KINDS: Final[dict[str, type]] = {str(each.__struct_config__.tag): each for each in get_args(Record)}
_POINTS: Final = pa.schema(
    [
        ("object", pa.string()),
        ("metric", pa.string()),
        ("step", pa.int64()),
        ("value", pa.float64()),
        ("time_ms", pa.int64()),
    ]
)


def _batch_rows(kind: type) -> int:
    return TRACE_BATCH if kind is TraceRecord else ROW_BATCH


def _schema(kind: type) -> pa.Schema:
    if kind is PointsRecord:
        return _POINTS
    fields, types = msgspec.structs.fields(kind), {int: pa.int64(), bool: pa.bool_()}
    return pa.schema([(each.name, types.get(each.type, pa.string())) for each in fields])


def _rows(record: Record) -> list[dict[str, Any]]:
    if isinstance(record, PointsRecord):
        points = ((step, unescape_floats(value), time_ms) for step, value, time_ms in record.points)
        return [dict(zip(_POINTS.names, (record.object, record.metric, *point), strict=True)) for point in points]
    row = msgspec.structs.asdict(record)
    return [
        {
            name: value if value is None or isinstance(value, int | str) else msgspec.json.encode(value).decode()
            for name, value in row.items()
        }
    ]


async def write_parquet(records: AsyncIterator[Record], directory: Path) -> int:
    """Write a new directory and return the number of records. Raises `TransferFileError`."""
    try:
        directory.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise TransferFileError(f"{directory}: {error.strerror or error}") from None
    with exported_to(directory) as scratch:
        scratch.mkdir()
        return await _write_tables(records, scratch)


async def _write_tables(records: AsyncIterator[Record], directory: Path) -> int:
    count = 0
    with ExitStack() as stack:
        writers: dict[str, pq.ParquetWriter] = {}
        buffered: dict[str, list[dict[str, Any]]] = {}

        def write(name: str) -> None:
            schema = _schema(_KINDS[name])
            if name not in writers:
                writers[name] = stack.enter_context(pq.ParquetWriter(directory / f"{name}.parquet", schema))
            writers[name].write_table(pa.Table.from_pylist(buffered.pop(name), schema=schema))

        async for record in records:
            count += 1
            name = str(type(record).__struct_config__.tag)
            buffered.setdefault(name, []).extend(_rows(record))
            if len(buffered[name]) >= _batch_rows(type(record)):
                write(name)
        for name in list(buffered):
            write(name)
    return count


def read_parquet(directory: Path) -> Iterator[Record]:
    """Yield the records of a directory. Raises `TransferFileError`."""
    if not (directory / "end.parquet").is_file():
        raise TransferFileError(f"{directory}: not a complete export: end.parquet is missing")
    for name, kind in _KINDS.items():
        path = directory / f"{name}.parquet"
        if not path.is_file() or kind is End:
            continue
        try:
            yield from _records(path, kind)
        except (pa.ArrowException, msgspec.MsgspecError, OSError, KeyError) as error:
            raise TransferFileError(f"{path}: it cannot be read: {error}") from None


def _records(path: Path, kind: type) -> Iterator[Record]:
    fields = {each.name: each for each in msgspec.structs.fields(kind)}
    for batch in pq.ParquetFile(path).iter_batches(batch_size=_batch_rows(kind)):
        rows = batch.to_pylist()
        if kind is PointsRecord:
            for (owner, metric), group in groupby(rows, itemgetter("object", "metric")):
                points = [(row["step"], escape_floats(row["value"]), row["time_ms"]) for row in group]
                yield PointsRecord(object=owner, metric=metric, points=points)
            continue
        for row in rows:
            given = {
                name: msgspec.json.decode(value) if isinstance(value, str) and _is_json(fields[name].type) else value
                for name, value in row.items()
                if name in fields
            }
            record: Record = msgspec.convert({"record": str(kind.__struct_config__.tag), **given}, kind)  # type: ignore[attr-defined]
            yield record


def _is_json(annotation: Any) -> bool:
    """Return True if a field of this type is stored as JSON."""
    has_struct = any(isinstance(each, type) and issubclass(each, msgspec.Struct) for each in get_args(annotation))
    return has_struct or getattr(annotation, "__origin__", None) in {dict, tuple, list}
