"""Content-defined chunking."""

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from synod.filestore.chunker import TARGET_BYTES_MIN, split_into_blocks, target_block_size


def split(content, target=1024, read_size=1000):
    return list(split_into_blocks((content[at : at + read_size] for at in range(0, len(content), read_size)), target))


@settings(max_examples=40, deadline=None)
@given(
    seed=st.integers(0, 1000), size=st.integers(0, 20_000), read_size=st.integers(1, 5000), alphabet=st.integers(1, 256)
)
def test_blocks_cover_the_content_regardless_of_read_size(seed, size, read_size, alphabet):
    content = bytes(random.Random(seed).choices(range(alphabet), k=size))
    found = split(content, read_size=read_size)
    assert b"".join(part for _, part in found) == content
    assert [each.start for each, _ in found] == [0, *(each.end for each, _ in found)][:-1] or not content
    assert all(each.size <= 2048 for each, _ in found)
    assert [each for each, _ in found] == [each for each, _ in split(content)]


def test_an_insertion_changes_only_nearby_blocks():
    content = random.Random(0).randbytes(400_000)
    before = {each.digest for each, _ in split(content)}
    after = [each.digest for each, _ in split(content[:200_000] + b"more" + content[200_000:])]
    assert len(before) > 200
    assert sum(digest not in before for digest in after) <= 4


def test_the_target_size_grows_with_the_file_within_bounds():
    assert [target_block_size(size) >> 20 for size in (0, 1 << 20, 1 << 30, 1 << 40)] == [
        TARGET_BYTES_MIN >> 20,
        1,
        4,
        32,
    ]
    assert target_block_size(1 << 40, content_defined=True) == 8 << 20
