"""Chunked reads: bounded by count and by size."""

import pytest

from replica.kv.chunks import READ_CHUNK_BYTES, take_chunk


@pytest.mark.parametrize(("size", "most"), [(10, 500), (READ_CHUNK_BYTES // 40, 48), (READ_CHUNK_BYTES, 1)])
def test_a_chunk_is_bounded_by_count_and_by_size(size: int, most: int) -> None:
    items = [(b"%d" % number, bytes(size)) for number in range(1200)]
    left = iter(items)
    pieces = list(iter(lambda: take_chunk(left, 500), []))
    assert [item for some in pieces for item in some] == items
    assert max(map(len, pieces)) == most


def test_only_the_last_chunk_is_empty() -> None:
    left = iter([(b"a", b"")] * 32)
    assert [len(take_chunk(left, 16)) for _ in range(3)] == [16, 16, 0]
