"""Reads Parquet and Arrow files for a caller that limits their decoded size. Sizes are reported before decoding."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import IO, Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from synod.datasets.content.connectors.arrow_messages import has_shared_buffers
from synod.datasets.content.connectors.parquet_pages import page_sizes
from synod.datasets.content.tables.formats import Meter

BATCH_ROWS: Final = 8192

PREFIXED_BATCH_BYTES: Final = 64 << 20
"""The most that one column of a batch decodes to before it is reported, if its values share their prefixes."""

_FRAME: Final = re.compile(rb"\0\0(?:\x28\xb5\x2f\xfd|\x04\x22\x4d\x18|[\x50-\x5f]\x2a\x4d\x18)")
"""In an Arrow file, a Zstandard, LZ4 or skippable frame follows its decompressed length, a little-endian int64."""


def decompressed_size(content: bytes) -> int:
    """Return the size of the compressed buffers in a part of an Arrow file, once they are decompressed.

    Buffers that share their bytes exceed every limit: no writer produces them, and each would be decoded separately.
    """
    if has_shared_buffers(content):
        return sys.maxsize
    starts = (each.start() for each in _FRAME.finditer(content, 6))
    return sum(int.from_bytes(content[start - 6 : start], "little") for start in starts)


def parquet_batches(stream: IO[bytes], columns: list[str], meter: Meter) -> Iterator[Any]:
    """Yield batches in which text is still dictionary-encoded, because one stored value may stand for millions."""
    metadata = pq.read_metadata(stream)
    leaves = [metadata.schema.column(index) for index in range(metadata.num_columns)]
    prefixes = tuple(f"{name}." for name in columns)
    wanted = [index for index, leaf in enumerate(leaves) if f"{leaf.path}.".startswith(prefixes)]
    for number in range(metadata.num_row_groups):
        group = metadata.row_group(number)
        chunks = {index: group.column(index) for index in wanted}
        values, batch_rows = 0, BATCH_ROWS
        prefixed = {index for index, chunk in chunks.items() if "DELTA_BYTE_ARRAY" in chunk.encodings}
        for index, chunk in chunks.items():
            for size, count in page_sizes(stream, chunk):
                meter(size)
                values += count * max(leaves[index].length, 8)
                if index in prefixed:  # each value may be as long as its whole page
                    row_bytes = size * max(chunk.num_values // max(group.num_rows, 1), 1)
                    batch_rows = max(min(batch_rows, PREFIXED_BATCH_BYTES // row_bytes), 1)
        encoded = [index for index, each in chunks.items() if _has_text_dictionary(each)]
        file = pq.ParquetFile(stream, metadata=metadata, read_dictionary=encoded, pre_buffer=False)
        batches = file.iter_batches(batch_rows, [number], columns)
        if prefixed:
            batches = _report_decoded(batches, meter)
        for start in range(0, group.num_rows, batch_rows):
            meter(values * min(batch_rows, group.num_rows - start) // group.num_rows)
            yield from metered_batches(islice(batches, 1), meter)
        yield from metered_batches(batches, meter)


def _report_decoded(batches: Iterable[Any], meter: Meter) -> Iterator[Any]:
    for batch in batches:
        meter(batch.nbytes)
        yield batch


def _has_text_dictionary(chunk: Any) -> bool:
    # Arrow cannot read the delta encodings as a dictionary.
    return chunk.physical_type == "BYTE_ARRAY" and not any(each.startswith("DELTA") for each in chunk.encodings)


def metered_batches(batches: Iterable[Any], meter: Meter) -> Iterator[Any]:
    """Yield the batches, after reporting what their dictionaries and views expand to."""
    for batch in batches:
        meter(sum(map(_expanded_size, batch.columns)))
        yield batch


def _is_view(kind: Any) -> bool:
    return bool(pa.types.is_string_view(kind) or pa.types.is_binary_view(kind))


def _lengths(array: Any) -> Any:
    if not _is_view(array.type):
        return pc.binary_length(array)
    # A view is four 32-bit words, of which the first is its length.
    words = np.frombuffer(array.buffers()[1] or b"", np.uint32)
    return pa.array(words[4 * array.offset :: 4][: len(array)])


def _expanded_size(array: Any) -> int:
    if pa.types.is_dictionary(array.type) and any(word in str(array.type.value_type) for word in ("string", "binary")):
        expanded = pc.sum(_lengths(array.dictionary).take(array.indices)).as_py() or 0
        return int(expanded) + _expanded_size(array.dictionary)
    if _is_view(array.type):  # many views may share their bytes
        return int(pc.sum(_lengths(array)).as_py() or 0)
    if pa.types.is_struct(array.type):
        return sum(map(_expanded_size, array.flatten()))
    return _expanded_size(array.values) if hasattr(array, "values") else 0
