"""The tasks on data sets, beside plain DuckDB on the same CSV files."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from operator import itemgetter
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

from bench.micro.everyday.programs import duckdb_queries, library
from bench.micro.everyday.report import SYNOD
from bench.micro.everyday.site import Facts, Site
from bench.micro.everyday.task import Call, Command, Group, Task, nothing
from replica.system.children import python_command

ROWS: Final = 1_000_000
SHOPS: Final = 1000
AMOUNT_MIN: Final = 900

CHECKS: Final = {
    "amount is positive": "SELECT * FROM data WHERE amount IS NULL OR amount <= 0",
    "id is unique": "SELECT id FROM data GROUP BY id HAVING count(*) > 1",
    "code is well formed": "SELECT * FROM data WHERE NOT regexp_full_match(code, 'AB-[0-9]+')",
}

DIFF: Final = """SELECT count(*) FILTER (old.id IS NULL), count(*) FILTER (new.id IS NULL),
    count(*) FILTER (old.id = new.id AND old IS DISTINCT FROM new)
    FROM 'old.csv' AS old FULL JOIN 'new.csv' AS new ON old.id = new.id"""


def start_cluster(site: Site) -> None:
    site.start_cluster()
    (site.directory / "artifacts").mkdir()
    site.run("synod", "md", "root", str(site.directory / "artifacts"))


# --------------------------------------------------------------------------------------------------------------- inputs


def csv_files(site: Site, size: int) -> Facts:
    """Write two versions of a table of orders. A hundredth of the rows is added, one removed, and one changed."""
    rng, changes = np.random.default_rng(site.random("orders").getrandbits(64)), size // 100
    count = size + changes
    shops, amounts = rng.integers(SHOPS, size=count), rng.integers(1000, size=count)
    columns = {
        "id": np.arange(count),
        "shop": shops,
        "city": pa.array(f"City {shop % 100}" for shop in range(SHOPS)).take(shops),
        "code": [f"AB-{number}" for number in rng.integers(100_000, size=count)],
        "day": np.datetime64("2024-01-01") + rng.integers(365, size=count),
    }
    changed = amounts.copy()
    changed[changes : 2 * changes] += 1
    pyarrow.csv.write_csv(pa.table(columns | {"amount": amounts})[:size], site.directory / "old.csv")
    pyarrow.csv.write_csv(pa.table(columns | {"amount": changed})[changes:], site.directory / "new.csv")
    (site.directory / "checks.sql").write_text("".join(f"-- name: {name}\n{sql};\n" for name, sql in CHECKS.items()))
    return {
        "path": "old.csv",
        "amount_min": AMOUNT_MIN,
        "selected": int((amounts[:size] >= AMOUNT_MIN).sum()),
        "violations": [int((amounts[:size] == 0).sum()), 0, 0],
        "differences": [changes] * 3,
    }


def published_versions(site: Site, size: int) -> Facts:
    facts = site.once(csv_files, size)
    if site.system == SYNOD:
        for path in ("old.csv", "new.csv"):
            site.run("synod", "data", "publish", "orders", path, "--key", "id")
    return facts | {"version": "orders@1.0.0"}


# ---------------------------------------------------------------------------------------------------- steps and results


def synod_data(arguments: str, pick: Callable[[Any], Any]) -> Command:
    """Return a step that runs ``synod data``, and picks the result from its JSON."""
    return Command(f"synod data {arguments} --json", lambda text: pick(json.loads(text)))


def duckdb(query: str, pick: Callable[[Any], Any]) -> Command:
    """Return a step that runs a query in a new process, and picks the result from its first row."""
    line = shlex.join(python_command(duckdb_queries.__file__, query))
    return Command(line, lambda text: pick(json.loads(text)[0]))


def count_published(site: Site, facts: Facts) -> Any:
    """Return the rows of the version that Synod has published, or those that DuckDB has counted."""
    if site.system != SYNOD:
        return facts["output"]
    return site.call(library.select_rows, {"version": facts["output"], "amount_min": 0})


def count_written(site: Site, _facts: Facts) -> int:
    return int(pyarrow.parquet.read_metadata(site.directory / "rows.parquet").num_rows)


_COUNTS: Final = ", ".join(f"(SELECT count(*) FROM ({sql}))" for sql in CHECKS.values())  # noqa: S608

# fmt: off
TABLES: Final = Group("DuckDB", start_cluster, nothing, [
    Task("cli-publish", "publish {} rows, with a unique key", ROWS, csv_files,
         synod_data("publish fresh old.csv --key id", itemgetter("name")),
         duckdb("CREATE TABLE data AS FROM 'old.csv'; SELECT count(DISTINCT id) FROM data", itemgetter(0)),
         read=count_published),
    Task("library-select", "select from {} rows", ROWS, published_versions,
         Call(library.select_rows), Call(duckdb_queries.select_rows), expected="selected"),
    Task("cli-read", "write {} rows as Parquet", ROWS, published_versions,
         Command("synod data read {version} --output rows.parquet"),
         duckdb("COPY (FROM 'old.csv') TO 'rows.parquet'", list), read=count_written),
    Task("cli-profile", "profile {} rows", ROWS, published_versions,
         synod_data("profile {version}", itemgetter("count")),
         duckdb("SELECT count, * FROM (SUMMARIZE 'old.csv')", itemgetter(0))),
    Task("cli-diff", "diff {} rows", ROWS, published_versions,
         synod_data("diff {version} orders@latest", lambda diff: [diff["added"], diff["removed"], diff["changed"]]),
         duckdb(DIFF, list), expected="differences"),
    Task("cli-check-sql", "run three SQL checks on {} rows", ROWS, published_versions,
         synod_data("check {version} --sql checks.sql --no-fail-on-violation",
                    lambda report: [check["violations"] for check in report["checks"]]),
         duckdb(f"CREATE TABLE data AS FROM 'old.csv'; SELECT {_COUNTS}", list), expected="violations"),
    Task("cli-check", "detect errors in {} rows", ROWS, published_versions,
         synod_data("check {version}", itemgetter("rows"))),
])
# fmt: on
