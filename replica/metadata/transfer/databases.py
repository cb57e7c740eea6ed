"""Read-only access to the SQLite databases of other metadata stores."""

from __future__ import annotations

import sqlite3
from pathlib import Path


def open_database(path: Path) -> sqlite3.Connection:
    """Open a database for reading. Bytes of a text that are not UTF-8 are read as escapes such as ``\\xff``."""
    db = sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)
    db.row_factory = sqlite3.Row
    db.text_factory = lambda content: content.decode(errors="backslashreplace")
    return db


def count_rows(db: sqlite3.Connection, table: str) -> int:
    """Return the number of rows of a table with any name."""
    quoted = table.replace('"', '""')
    return int(db.execute(f'SELECT count(*) FROM "{quoted}"').fetchone()[0])  # noqa: S608 - the name is quoted
