"""The sizes that are reported before decoding cover what decoding produces."""

import io
import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from synod.datasets.content.connectors import metering
from synod.datasets.content.connectors.metering import decompressed_size, parquet_batches
from synod.datasets.content.connectors.parquet_pages import page_sizes


def random_table(rng):
    count = rng.choice([1, 7, 300])
    cells = [
        lambda: rng.randrange(3),
        rng.random,
        lambda: "x" * rng.randrange(300),
        lambda: rng.randbytes(rng.randrange(40)),
        lambda: [0.0] * rng.randrange(50),
        lambda: {"name": "y" * rng.randrange(9)},
    ]
    columns = [[cell() if rng.random() < 0.9 else None for _ in range(count)] for cell in rng.sample(cells, 3)]
    columns.append(pa.array(rng.choices(["a" * 500, "b"], k=count)).dictionary_encode())
    return pa.table(columns, names=list("abcd"))


def arrow_file(table, codec, writer=pa.ipc.new_stream):
    with writer(sink := io.BytesIO(), table.schema, options=pa.ipc.IpcWriteOptions(compression=codec)) as file:
        file.write(table)
    return sink.getvalue()


@pytest.mark.heavy
@pytest.mark.parametrize("codec", ["zstd", "lz4", None])
def test_the_frames_of_an_arrow_file_add_up_to_its_buffers(codec):
    rng = random.Random(1)
    for _ in range(100):
        content = arrow_file(random_table(rng), codec)
        decoded = pa.ipc.open_stream(content).read_all().get_total_buffer_size()
        assert decompressed_size(content) == (decoded if codec else 0)


@pytest.mark.parametrize("codec", ["zstd", "lz4"])
def test_a_frame_is_found_wherever_it_is_and_behind_a_skippable_frame(codec):
    rng = random.Random(2)
    for _ in range(300):
        size = rng.randrange(1, 5000)
        skippable = bytes([rng.randrange(0x50, 0x60)]) + b"\x2a\x4d\x18\x01\0\0\0!"
        frame = rng.choice([b"", skippable]) + pa.compress(bytes(size), codec, asbytes=True)
        before, after = (bytes(rng.choices(b"\0\0\x28\xb5\x04\x22", k=rng.randrange(20))) for _ in range(2))
        assert decompressed_size(before + size.to_bytes(8, "little") + frame + after) >= size


def test_the_page_headers_of_a_parquet_file_add_up_to_its_footer():
    rng = random.Random(3)
    for _ in range(40):
        options = {
            "data_page_version": rng.choice(["1.0", "2.0"]),
            "use_dictionary": rng.random() < 0.5,
            "write_page_checksum": rng.random() < 0.5,
            "write_page_index": rng.random() < 0.5,
        }
        pq.write_table(random_table(rng), file := io.BytesIO(), data_page_size=500, write_batch_size=50, **options)
        group = pq.read_metadata(file).row_group(0)
        for chunk in map(group.column, range(group.num_columns)):
            sizes, values = map(sum, zip(*page_sizes(file, chunk), strict=True))
            assert (sizes, values) == (chunk.total_uncompressed_size, chunk.num_values)


def test_damaged_page_headers_are_read_or_rejected():
    rng = random.Random(4)
    pq.write_table(pa.table({"t": ["a", "b"]}), file := io.BytesIO())
    for _ in range(300):
        content = bytearray(file.getvalue())
        for _ in range(3):
            content[rng.randrange(4, 60)] = rng.randrange(256)
        sizes = []
        try:
            list(parquet_batches(io.BytesIO(content), ["t"], sizes.append))
        except (pa.ArrowException, OSError):
            continue
        finally:
            assert min(sizes, default=0) >= 0


def test_values_that_share_their_prefixes_are_reported_and_decoded_in_small_batches(monkeypatch):
    monkeypatch.setattr(metering, "PREFIXED_BATCH_BYTES", 100_000)
    table = pa.table({"t": ["x" * 10_000] * 200})
    pq.write_table(table, file := io.BytesIO(), use_dictionary=False, column_encoding="DELTA_BYTE_ARRAY")
    sizes = []
    batches = list(parquet_batches(file, ["t"], sizes.append))
    assert pa.Table.from_batches(batches) == table
    assert sum(sizes) >= 2_000_000
    assert max(batch.nbytes for batch in batches) <= 100_000
