"""Items are taken together, and large ones fewer at a time."""

import pytest

from replica.kv.chunks import READ_CHUNK_BYTES, take_chunk


@pytest.mark.parametrize(("size", "most"), [(10, 500), (READ_CHUNK_BYTES // 40, 48), (READ_CHUNK_BYTES, 16)])
def test_a_piece_has_as_many_items_as_asked_for_or_as_are_not_too_large(size: int, most: int) -> None:
    items = [(b"%d" % number, bytes(size)) for number in range(1200)]
    left = iter(items)
    pieces = list(iter(lambda: take_chunk(left, 500), []))
    assert [item for some in pieces for item in some] == items
    assert max(map(len, pieces)) == most


def test_there_is_no_empty_piece_before_the_end() -> None:
    left = iter([(b"a", b"")] * 32)
    assert [len(take_chunk(left, 16)) for _ in range(3)] == [16, 16, 0]
