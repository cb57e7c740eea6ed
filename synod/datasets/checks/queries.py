"""The named queries of a SQL file. A comment ``-- name: NAME`` begins each, as in sqlc and aiosql."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from replica.files.textfiles import read_text
from synod.filestore.errors import ContentError

NAME_CHARACTERS_MAX: Final = 200

_HEADING: Final = re.compile(r"^[ \t]*--[ \t]*name[ \t]*:(.*)$", re.MULTILINE | re.IGNORECASE)
_COMMENT: Final = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)


class InvalidChecks(ContentError, ValueError):
    """The SQL does not consist of named queries. Nothing was checked."""


class Query(NamedTuple):
    """A check: a query that selects the offending rows."""

    name: str
    sql: str


def read_queries(paths: Iterable[Path]) -> list[Query]:
    """Read files of checks. A file of one query without a name gives it its own. Raises `InvalidChecks`."""
    queries = [query for path in paths for query in parse_queries(read_text(path), str(path), path.stem)]
    require_distinct(each.name for each in queries)
    return queries


def parse_queries(text: str, source: str = "the SQL", default_name: str = "") -> list[Query]:
    """Split a text at its names. Raises `InvalidChecks`."""
    preamble, *parts = _HEADING.split(text)
    queries = [Query(name.strip(), sql.strip()) for name, sql in zip(parts[::2], parts[1::2], strict=True)]
    if _COMMENT.sub("", preamble).strip():
        if queries or not default_name:
            raise InvalidChecks(f"{source} begins with a query that has no name: put `-- name: NAME` above it")
        queries = [Query(default_name, preamble.strip())]
    if not queries:
        raise InvalidChecks(f"{source} holds no query, so nothing was checked")
    for query in queries:
        if not 0 < len(query.name) <= NAME_CHARACTERS_MAX or not query.name.isprintable():
            raise InvalidChecks(f"a name in {source} must have 1 to {NAME_CHARACTERS_MAX} printable characters")
    require_distinct(each.name for each in queries)
    return queries


def require_distinct(names: Iterable[str]) -> None:
    """Raise `InvalidChecks` if two checks share a name, since one result would replace the other."""
    for name, count in Counter(names).items():
        if count > 1:
            raise InvalidChecks(f"{count} checks are called {name!r}, so nothing was checked: give each its own name")
