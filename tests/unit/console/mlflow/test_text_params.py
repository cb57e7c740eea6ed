"""Parameters that MLflow's API received as text, in filters and in the columns of every table."""

import re
from contextlib import nullcontext

import pytest

import synod
from synod.console.pages import export
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Pair
from tests.unit.console.pages.pages_support import names_in
from tests.unit.console.tables.run_table_support import parse_csv

pytestmark = pytest.mark.heavy

LOGGED = {
    "a": {"python": "3.10", "commit": "1234e56", "lr": "1e-5", "decay": "0", "amp": "True", "depth": "5"},
    "b": {"python": "3.1", "commit": "ab34f56", "lr": "0.00001", "decay": "0.0", "amp": "False", "depth": "None"},
    "c": {"python": "3.9", "commit": "1234567", "lr": "0.01", "decay": "0.50"},
}


@pytest.fixture
async def ids(console):
    mlflow, ids = MlflowStore(console.md, "file:///unused/"), {}
    for start_time, (name, params) in enumerate(LOGGED.items(), 1):
        run_id = (await mlflow.runs.create("0", name=name, start_time=start_time)).info.run_id
        await mlflow.logger.log_batch(run_id, [], [Pair(*each) for each in params.items()], [])
        (ids[name],) = [run.id for run in await console.md.find(filter=f"external_id = '{run_id}'")]
    return ids


async def test_a_filter_by_the_logged_text_matches(console, ids):
    pytest.importorskip("pandas")
    for source, expected in {
        "params.lr = '0.01'": "c",
        "params.lr = '1e-5'": "a",
        "params.python = '3.10'": "a",
        "params.python = '3.1'": "b",
        "params.python != '3.1'": "ac",
        "params.python IN ('3.10', 3.9)": "ac",
        "params.python NOT IN ('3.10', 3.9)": "b",
        "params.commit LIKE '1234%'": "ac",
        "params.commit NOT LIKE '%e56'": "bc",
        "params.amp = 'True'": "a",
        "params.depth != 'None'": "a",
        "params.amp = TRUE": "a",
        "params.python = 3.1": "ab",
        "params.lr < 0.001 AND NOT params.lr = '1e-5'": "b",
    }.items():
        assert sorted(run.name for run in await console.md.find(kind="execution", filter=source)) == [*expected], source
        assert sorted((await console.md.runs(filter=source))["name"]) == [*expected], source
    assert names_in(await console.get("/runs", params={"filter": "params.python = '3.10'"})) == ["a"]
    await console.md.log_params(ids["a"], {"python": 3.12})  # its spelling no longer applies
    assert [run.name for run in await console.md.find(filter="params.python IN ('3.10', '3.12')")] == ["a"]
    assert not (await console.md.find(filter="params.python = '3.10'")).items


async def test_a_frame_keeps_labels_and_converts_numbers(console, ids):
    pytest.importorskip("pandas")
    frame = (await console.md.runs()).sort_values("name")
    assert frame["params.python"].tolist() == ["3.10", "3.1", "3.9"]
    assert frame["params.commit"].tolist() == ["1234e56", "ab34f56", "1234567"]
    assert frame["params.lr"].tolist() == [1e-5, 1e-5, 0.01]
    assert frame["params.decay"].tolist() == [0, 0, 0.5]
    assert (await console.md.params(ids["a"]))["python"] == 3.1


@pytest.mark.parametrize(
    ("logged", "shown"),
    [
        (["5", "10", "None"], [5, 10, "None"]),
        (["False", "True", "auto"], [False, True, "auto"]),
        (["1e-5", "0.50", "sqrt"], [1e-5, 0.5, "sqrt"]),
        (["3.10", "3.1", "None"], ["3.10", "3.1", "None"]),
        (["1234e56", "1234567", "None"], ["1234e56", "1234567", "None"]),
        (["5", "5b", "None"], ["5", "5b", "None"]),
    ],
)
async def test_a_word_retypes_nothing_and_other_text_marks_labels(console, logged, shown):
    pytest.importorskip("pandas")
    mlflow = MlflowStore(console.md, "file:///unused/")
    for name, text in zip("abc", logged, strict=True):
        run_id = (await mlflow.runs.create("0", name=name)).info.run_id
        await mlflow.logger.log_batch(run_id, [], [Pair("max_depth", text)], [])
    column = (await console.md.runs()).sort_values("name")["params.max_depth"]
    assert repr(column.tolist()) == repr(shown)
    assert (column == shown[0]).tolist() == [True, False, False]
    for url in ("/runs?column=params.max_depth", "/runs?group=params.max_depth", "/runs.csv"):
        assert logged[-1] in (await console.get(url)).text


async def test_a_hash_that_spells_a_number_keeps_its_text_when_it_is_alone(console, ids):
    pytest.importorskip("pandas")
    (row,) = (await console.md.runs(filter="name = 'a'")).to_dict("records")
    assert (row["params.commit"], row["params.lr"]) == ("1234e56", 1e-5)


@pytest.mark.parametrize(
    ("source", "advice"),
    [
        ("state = 'FINISHED'", "use 'COMPLETE'"),
        ("state NOT IN ('FAILED', 'KILLED')", "use 'CANCELED'"),
        ("state != 'failed'", "use 'FAILED'"),
        ("tags.mlflow.runName = 'a'", "use the field name"),
        ("tags.mlflow.parentRunId = 'a'", "use child_runs()"),
        ("state = 'COMPLETE' AND tags.state = 'FINISHED'", ""),
    ],
)
async def test_a_native_filter_in_the_terms_of_mlflow_is_refused(console, ids, source, advice):
    with pytest.raises(synod.FilterError, match=re.escape(advice)) if advice else nullcontext():
        await console.md.find(kind="execution", filter=source)


async def test_a_table_whose_runs_lack_the_metric_of_its_order_is_exported_and_grouped(console, ids):
    await console.md.log_metrics(ids["a"], {"acc": [(0, 1.0)]})
    query = {"filter": "name != 'a'", "order": "-metrics.acc"}
    assert sorted(names_in(await console.get("/runs", params=query))) == ["b", "c"]
    assert (await console.get("/runs.csv", params=query)).status_code == 200
    assert (await console.get("/runs", params=query | {"group": "params.lr"})).status_code == 200


async def test_a_number_that_was_logged_as_one_stays_beside_text(console):
    pytest.importorskip("pandas")
    for value in (0.5, "sqrt"):
        async with console.md.execution("synod.run", params={"max_features": value}):
            pass
    assert set((await console.md.runs())["params.max_features"]) == {0.5, "sqrt"}


async def test_pages_show_the_logged_text(console, ids):
    async def cells(url):
        return re.findall(r"<td([^>]*)>([^<]+)</td>", (await console.get(url)).text)

    table = await cells("/runs?column=params.python&column=params.commit&column=params.lr")
    numeric = {text: "number" in attributes for attributes, text in table}
    assert [numeric[text] for text in ("3.10", "3.1", "1234e56", "1234567", "1e-5")] == [False] * 4 + [True]
    assert "1234e56" in [text for _, text in await cells("/runs?column=params.commit&filter=name='a'")]
    assert "1234e56" in (await console.get(f"/runs/{ids['a']}")).text
    compared = (await console.get(f"/compare?runs={ids['a']}&runs={ids['b']}")).text
    assert '<tr class="differs"><th scope="row">python</th><td>3.10</td><td>3.1</td>' in compared
    assert '<tr><th scope="row">lr</th>' in compared
    for field, groups in (("python", 3), ("lr", 2)):
        assert (await console.get(f"/runs?group=params.{field}")).text.count('class="group"') == groups


@pytest.mark.parametrize("columns", ["", "?column=params.python&column=params.commit&column=params.lr"])
async def test_an_export_decides_on_the_whole_column(console, ids, columns, monkeypatch):
    monkeypatch.setattr(export, "BATCH_ROWS", 1)
    rows = {row["name"]: row for row in parse_csv(await console.get(f"/runs.csv{columns}"))}
    assert [rows[name]["params.python"] for name in "abc"] == ["3.10", "3.1", "3.9"]
    assert [rows[name]["params.commit"] for name in "abc"] == ["1234e56", "ab34f56", "1234567"]
    assert [rows[name]["params.lr"] for name in "abc"] == ["1e-05", "1e-05", "0.01"]
