"""Plain DuckDB: as a function, and as a command that prints the rows of the query in its argument."""

from __future__ import annotations

import json
import sys
from typing import Any

IMPORTS = ("duckdb", "pyarrow")


def _execute(query: str) -> Any:
    import duckdb

    return duckdb.connect().execute(f"SET enable_progress_bar = false; {query}")


def select_rows(path: str, amount_min: int) -> int:
    return len(_execute(f"SELECT id, city FROM '{path}' WHERE amount >= {amount_min}").to_arrow_table())  # noqa: S608


if __name__ == "__main__":
    sys.stdout.write(json.dumps(_execute(sys.argv[1]).fetchall(), default=str))
