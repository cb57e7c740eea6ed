"""Logged tables in the file browser."""

import json
import random

import pytest

from synod.console.artifacts.tables import parse_table

LOGGED = json.dumps({"columns": ["a", "b"], "data": [["<b>", {"type": "image", "filepath": "\ud800"}]] * 501})


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))


@pytest.mark.parametrize("name", ["t.json", "t.csv"])
async def test_a_table_is_shown_as_text_cells_up_to_a_limit(console, name):
    async with console.md.execution("synod.run") as run:
        await run.log_artifact(LOGGED.encode() if name == "t.json" else b"a,b\n" + b"<b>,1\n" * 501, name)
    page = (await console.get(f"/runs/{run.id}/files?path={name}")).text
    assert page.count("<td>&lt;b&gt;</td>") == 500
    assert "The first 500 of 501 rows" in page


def test_any_content_is_a_rectangular_table_or_none():
    rng, values = (
        random.Random(1),
        [b"1", b"null", b"[1]", b"[[NaN]]", b"[[1],[]]", b"{}", b'"', b"\xff\n", b"[" * 9999],
    )
    for _ in range(300):
        content = b'{"columns":%b,"data":%b}' % (rng.choice(values), rng.choice(values))
        table = parse_table(rng.choice(["t.json", "t.csv"]), content)
        assert table is None or all(len(row) == table.column_count for row in table.rows)


def test_row_labels_are_shown_as_the_first_column():
    table = parse_table("t.json", b'{"columns": ["y"], "data": [["b"], ["e"]], "index": [1, 4]}')
    assert [[cell.text for cell in row] for row in (table.columns, *table.rows)] == [["", "y"], ["1", "b"], ["4", "e"]]
    assert parse_table("t.json", b'{"columns": ["y"], "data": [["b"], ["e"]], "index": [1]}') is None
