"""A SQL file is divided at its names, or refused."""

import pytest

from synod.datasets.checks import InvalidChecks
from synod.datasets.checks.queries import parse_queries, read_queries


def test_each_name_begins_a_query():
    text = "/* rules */\r\n-- name: a b \r\nFROM data;\r\n\r\n--NAME:c\r\n-- why\r\nSELECT 1 -- name: no\r\n"
    assert parse_queries(text) == [("a b", "FROM data;"), ("c", "-- why\r\nSELECT 1 -- name: no")]


def test_a_file_names_its_only_query(tmp_path):
    (path := tmp_path / "adults.sql").write_text("FROM data WHERE age < 18", encoding="utf-8-sig")
    assert read_queries([path]) == [("adults", "FROM data WHERE age < 18")]
    with pytest.raises(InvalidChecks, match="2 checks are called 'adults'"):
        read_queries([path, path])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("-- later", "holds no query"),
        ("FROM data", "has no name"),
        ("FROM data;\n-- name: a\nFROM data", "has no name"),
        ("-- name:\nFROM data", "1 to 200"),
        ("-- name: a\nFROM data\n-- name: a\nFROM data", "2 checks"),
    ],
)
def test_a_text_whose_queries_cannot_be_told_apart_is_refused(text, problem):
    with pytest.raises(InvalidChecks, match=problem):
        parse_queries(text)
