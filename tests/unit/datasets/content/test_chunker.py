"""Content is cut where it says so itself."""

import random

from hypothesis import given, settings
from hypothesis import strategies as st

from replica.datasets.content.chunker import USUAL_MIN, blocks_of, usual_size


def cut(content, usual=1024, piece=1000):
    return list(blocks_of((content[at : at + piece] for at in range(0, len(content), piece)), usual))


@settings(max_examples=40, deadline=None)
@given(seed=st.integers(0, 1000), size=st.integers(0, 20_000), piece=st.integers(1, 5000), alphabet=st.integers(1, 256))
def test_blocks_are_the_content_however_it_arrives(seed, size, piece, alphabet):
    content = bytes(random.Random(seed).choices(range(alphabet), k=size))
    found = cut(content, piece=piece)
    assert b"".join(part for _, part in found) == content
    assert [each.start for each, _ in found] == [0, *(each.end for each, _ in found)][:-1] or not content
    assert all(each.size <= 2048 for each, _ in found)
    assert [each for each, _ in found] == [each for each, _ in cut(content)]


def test_a_change_changes_the_blocks_around_it_and_no_others():
    content = random.Random(0).randbytes(400_000)
    before = {each.digest for each, _ in cut(content)}
    after = [each.digest for each, _ in cut(content[:200_000] + b"more" + content[200_000:])]
    assert len(before) > 200
    assert sum(digest not in before for digest in after) <= 4


def test_the_usual_size_grows_with_the_file_within_bounds():
    assert [usual_size(size) >> 20 for size in (0, 1 << 20, 1 << 30, 1 << 40)] == [USUAL_MIN >> 20, 1, 4, 32]
