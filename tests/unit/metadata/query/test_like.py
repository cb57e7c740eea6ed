"""Tests of LIKE patterns."""

import random
import sqlite3
from contextlib import closing

import pytest

from synod.metadata.query.like import compile_like, literal_prefix


@pytest.mark.parametrize("ignore_case", [False, True])
def test_patterns_match_as_in_sqlite(ignore_case):
    draw = random.Random(1)
    symbols = [*"%%%__aaA.\n", r"\%", r"\_", r"\\"]
    matches = 0
    with closing(sqlite3.connect(":memory:")) as sqlite:
        sqlite.execute(f"PRAGMA case_sensitive_like = {not ignore_case}")
        for _ in range(2000):
            pattern = "".join(draw.choices(symbols, k=draw.randrange(7)))
            text = "".join(draw.choices("aaaA.%_\\\n", k=draw.randrange(7)))
            (expected,) = sqlite.execute(r"SELECT ? LIKE ? ESCAPE '\'", (text, pattern)).fetchone()
            assert bool(compile_like(pattern, ignore_case=ignore_case).fullmatch(text)) == expected, (pattern, text)
            assert not expected or ignore_case or text.startswith(literal_prefix(pattern))
            matches += expected
    assert matches > 100


def test_a_final_backslash_is_literal():
    assert compile_like("%\\").fullmatch("a\\")


@pytest.mark.parametrize("segment", ["%_", "%a", "%"])
def test_many_wildcards_do_not_backtrack(segment):
    """A backtracking matcher would need more than 10**80 steps."""
    assert compile_like(segment * 50 + "final").fullmatch("a" * 1000) is None
