"""A trigram index of the texts of spans, in SQLite's FTS5. It may find too many spans, never too few.

Both the texts and the constants of a filter are case-folded and split at white space, so one index serves ``=``,
``LIKE`` and ``ILIKE``.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import cache
from typing import Final

from synod.metadata.query.like import literal_parts
from synod.metadata.query.syntax import Condition

TRIGRAMS_MAX: Final = 48
"""Of one query."""

_TOKENIZER: Final = "tokenize = 'trigram case_sensitive 1', detail = none"


@cache
def table_definition() -> str | None:
    """Return what follows a virtual table's name, or None if this SQLite lacks trigrams, as before its release 3.34."""
    with closing(sqlite3.connect(":memory:")) as connection:
        for options in (", content = '', contentless_delete = 1", ""):  # from 3.43 on, it need not keep the texts
            with suppress(sqlite3.OperationalError):
                connection.execute(
                    f"CREATE VIRTUAL TABLE probe {(text := f'USING fts5(words, {_TOKENIZER}{options})')}"
                )
                return text
    return None


def to_words(texts: Iterable[str]) -> str:
    """Return what to index of texts: each of their words once."""
    return " ".join({word for text in texts for word in _split(text)})


def to_query(conditions: Iterable[Condition]) -> str | None:
    """Return a query that finds all texts that satisfy each of the conditions, or None if it would find any."""
    literals: list[str] = []
    for _, operator, constant, _ in conditions:
        literals += [constant] if operator == "=" else literal_parts(constant) if operator in {"LIKE", "ILIKE"} else []
    words = [word for text in literals for word in _split(text)]
    trigrams = list(dict.fromkeys(word[at : at + 3] for word in words for at in range(len(word) - 2)))
    quoted = ['"' + each.replace('"', '""') + '"' for each in trigrams[:: len(trigrams) // TRIGRAMS_MAX + 1]]
    return " AND ".join(quoted) if quoted and table_definition() else None


def _split(text: str) -> list[str]:
    # `re.IGNORECASE` equates both Turkish letters with the ASCII one, and `str.casefold` does not.
    folded = text.replace("\N{LATIN CAPITAL LETTER I WITH DOT ABOVE}", "i").replace(
        "\N{LATIN SMALL LETTER DOTLESS I}", "i"
    )
    return folded.casefold().replace("\0", " ").split()
