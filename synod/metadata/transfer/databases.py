"""Private copies of the SQLite databases of other metadata stores, and the types of their values.

SQLite keeps whatever it is given, so tables that were copied from another database may hold ``'f'`` for false, ``'7'``
or ``7.0`` for an integer, and ``''`` or ``\\N`` for NULL.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping
from contextlib import closing, suppress
from decimal import Decimal
from pathlib import Path
from typing import Final, Literal, TypeAlias

ColumnType: TypeAlias = Literal["boolean", "integer", "number", "text"]

LOCK_TIMEOUT_S: Final = 60.0

_NULLS: Final = frozenset({"", "\\n", "null", "none", "<na>"})
_BOOLEANS: Final = {
    **dict.fromkeys(("0", "0.0", "f", "false", "n", "no", "off", "\x00"), 0),
    **dict.fromkeys(("1", "1.0", "t", "true", "y", "yes", "on", "\x01"), 1),
}
_FITS: Final[Mapping[ColumnType, str]] = {
    "boolean": "({0} IS NULL OR typeof({0}) = 'integer' AND {0} IN (0, 1))",
    "integer": "typeof({0}) IN ('integer', 'null')",
    "number": "typeof({0}) IN ('real', 'integer', 'null')",
    "text": "typeof({0}) IN ('text', 'null')",
}


def temporary_database() -> sqlite3.Connection:
    """Create a database on disk that is deleted when it is closed. Invalid UTF-8 reads as escapes like ``\\xff``."""
    db = sqlite3.connect("", check_same_thread=False)  # one thread fills it, and then another reads it
    db.row_factory = sqlite3.Row
    db.text_factory = _to_text
    return db


def open_database(path: Path) -> sqlite3.Connection:
    """Return a temporary copy of a database. Its writers wait at most while the pages are copied."""
    copy = temporary_database()
    try:
        with closing(
            sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", timeout=LOCK_TIMEOUT_S, uri=True)
        ) as original:
            original.execute("BEGIN")
            count_rows(original, "sqlite_master")  # takes the lock, for which `backup` would wait forever
            original.backup(copy)
    except BaseException:
        copy.close()
        raise
    return copy


def quote_name(name: str) -> str:
    """Quote an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def count_rows(db: sqlite3.Connection, table: str) -> int:
    """Return the number of rows of a table with any name."""
    return int(db.execute(f"SELECT count(*) FROM {quote_name(table)}").fetchone()[0])  # noqa: S608 - the name is quoted


def column_names(db: sqlite3.Connection, table: str) -> list[str]:
    """Return the columns of a table; none if it does not exist."""
    return [name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))]


def ensure_index(db: sqlite3.Connection, table: str, column: str) -> None:
    """Index a column, if it exists and no index begins with it."""
    query = "SELECT 1 FROM pragma_index_list(?) AS i, pragma_index_info(i.name) AS c WHERE seqno = 0 AND c.name = ?"
    if column in column_names(db, table) and not db.execute(query, (table, column)).fetchall():
        db.execute(f"CREATE INDEX {quote_name(f'{table} by {column}')} ON {quote_name(table)} ({quote_name(column)})")


def convert_columns(db: sqlite3.Connection, table: str, types: Mapping[str, ColumnType]) -> bool:
    """Rebuild a table, without its indexes, if a value lacks the type of its column. Returns True if so.

    Raises:
        sqlite3.DataError: a value cannot be converted.
    """
    names, quoted = column_names(db, table), quote_name(table)
    fits = " AND ".join(_FITS[types[name]].format(quote_name(name)) for name in names if name in types)
    if not fits or not db.execute(f"SELECT 1 FROM {quoted} WHERE NOT ({fits}) LIMIT 1").fetchall():  # noqa: S608
        return False

    def convert(name: str, value: object) -> object:
        with suppress(ValueError, KeyError, ArithmeticError):
            return _convert(value, types[name]) if name in types and value is not None else value
        raise sqlite3.DataError(
            f"the {types[name]} column {table}.{name} holds {value!r:.80}. Nothing was imported; correct that value"
        )

    columns = ", ".join(map(quote_name, names))
    db.execute(f'CREATE TABLE "converted rows" ({columns})')
    rows = (tuple(map(convert, names, row)) for row in db.execute(f"SELECT {columns} FROM {quoted}"))  # noqa: S608
    db.executemany(f'INSERT INTO "converted rows" VALUES ({",".join("?" * len(names))})', rows)  # noqa: S608
    db.execute(f"DROP TABLE {quoted}")
    db.execute("PRAGMA legacy_alter_table = ON")  # a view of the dropped table is no error
    db.execute(f'ALTER TABLE "converted rows" RENAME TO {quoted}')
    return True


def _convert(value: object, kind: ColumnType) -> object:
    text = _to_text(value)
    if kind == "text":
        return None if text == "\\N" else text
    if (text := text.strip().lower()) in _NULLS or (text, kind) == ("nan", "integer"):
        return None
    if kind == "boolean":
        return _BOOLEANS[text]
    if kind == "number":
        return float(text)
    if not -(1 << 63) <= (number := Decimal(text)) < 1 << 63 or number != int(number):
        raise ValueError(text)
    return int(number)


def _to_text(value: object) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else str(value)
