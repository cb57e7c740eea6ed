"""The limits of SQLite 3.26. `.ci/nightly old-sqlite` runs all tests of the index on that release."""

import sqlite3

import pytest

from replica.client.errors import Unavailable
from synod.metadata.index import scans
from synod.metadata.index.sql import SqlFile, insert_rows, scalar
from tests.unit.metadata.index.engine_support import names


async def test_wide_rows_fit_into_999_variables():
    def fill(connection):
        assert connection.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER) == 999
        connection.execute(f"CREATE TABLE wide ({', '.join('abcdefghijklmn')})")
        insert_rows(connection, "INSERT INTO wide", [[number] * 14 for number in range(300)])
        return scalar(connection, "SELECT count(DISTINCT n) FROM wide")

    file = SqlFile(None, "")
    assert await file.run(fill) == 300
    await file.close()


@pytest.mark.parametrize("few", [1, 500])
async def test_long_lists_in_a_filter_fit_into_999_variables(site, monkeypatch, few):
    monkeypatch.setattr(scans, "FEW_ENTRIES", few)
    first, second = [(await site.writer.runs.create(site.ours, name=name)).info.run_id for name in "ab"]
    lists = [(first, second if part < 3 else "x", *(f"{part}a{each}" for each in range(398))) for part in range(4)]
    assert await names(site.console(), site.ours, " AND ".join(f"run_id IN {each}" for each in lists)) == ["a"]


async def test_a_search_says_that_an_earlier_release_is_too_old(site, monkeypatch):
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))
    with pytest.raises(Unavailable, match=r"SQLite 3\.26"):
        await names(site.console(), site.ours)
