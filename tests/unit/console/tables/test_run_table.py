"""The table of runs: grouping, changes to a selection, and the CSV export."""

import csv
import html
import math
import re

import pytest

from replica.client.errors import Unavailable
from synod.console.editing import run_actions
from synod.console.pages import export, tables
from synod.console.tables.groups import MeanCurve, group_runs
from synod.metadata.mlflow.api.store import MlflowStore
from tests.unit.console.pages.pages_support import names_in
from tests.unit.console.tables.run_table_support import change, parse_csv

pytestmark = pytest.mark.heavy


async def sweep(md, count=4):
    """Runs r0, r1, … that alternate between two optimizers; the loss of rN falls from N + 1 to N."""
    await md.define_type("Train", kind="execution")
    runs = []
    for number in range(count):
        async with md.execution("Train", name=f"r{number}", context="first") as run:
            await run.log(0, {"loss": number + 1.0})
            await run.log(1, {"loss": float(number)})
        await md.log_params(run.id, {"optimizer": ("adam", "sgd")[number % 2]})
        runs.append(run.id)
    return runs


async def test_groups_show_means_and_mean_curves(console):
    await sweep(console.md)
    page = await console.get("/runs?group=params.optimizer")
    assert names_in(page) == ["r2", "r0", "r3", "r1"]
    assert re.findall(r"(\d) <small>± ([\d.]+)", page.text) == [("1", "1.4"), ("2", "1.4")]
    source = html.unescape(re.search(r'data-source="(.*?)"', page.text)[1])
    ((adam, sgd),) = [plot["curves"] for plot in (await console.get(f"{source}&metric=loss")).json()["plots"]]
    assert (adam["label"], adam["values"], adam["low"], adam["high"]) == ("adam (2)", [2, 1], [1, 0], [3, 2])
    assert (sgd["label"], sgd["values"]) == ("sgd (2)", [3, 2])


async def test_grouping_says_what_it_leaves_out(console, monkeypatch):
    monkeypatch.setattr(tables, "GROUPED_MAX", 3)
    monkeypatch.setattr(tables, "PLOTTED_GROUPS_MAX", 2)
    await sweep(console.md)
    page = (await console.get("/runs?group=name")).text
    assert "Only the first 3 runs are grouped" in page
    assert "Only the first 2 of 3 groups are plotted" in page


def test_groups_are_sorted_as_numbers_then_text_then_missing():
    groups = group_runs(range(7), [10, "b", None, 9.5, 10.0, True, [1]])
    assert [(each.label, each.runs) for each in groups] == [
        ("9.5", [3]), ("10", [0, 4]), ("[1]", [6]), ("b", [1]), ("yes", [5]), ("(none)", [2]),
    ]  # fmt: skip


def test_a_mean_curve_interpolates_but_does_not_extrapolate():
    mean = MeanCurve(last_step=6)
    mean.add([0, 4], [0.0, 4.0])
    mean.add([0, 1, 2, 6], [10.0, math.nan, 10.0, 10.0])
    series = mean.series(0)
    assert (series["steps"], series["values"], series["non_finite"]) == ([0, 2, 4, 6], [5, 6, 7, 10], 1)


def test_a_long_mean_curve_averages_buckets_of_steps():
    mean = MeanCurve(last_step=9999)
    mean.add(range(10_000), [float(step % 2) for step in range(10_000)])
    assert mean.series(0)["values"] == pytest.approx([0.5] * 1000)


async def test_a_parameter_beyond_the_first_hundred_can_be_a_column(console):
    (run,) = await sweep(console.md, 1)
    await console.md.log_params(run, {f"a{number}": number for number in range(100)})
    assert ">adam</td>" in (await console.get("/runs?column=params.optimizer")).text


@pytest.mark.parametrize("text", ["name = 'r0' OR name > 5", "name > 5"])
async def test_the_conditions_that_the_table_adds_do_not_shift_an_error(console, text):
    await sweep(console.md, 1)
    with pytest.raises(Exception, match="position") as expected:
        await console.md.find("Train", text)
    page = await console.get("/runs", params={"filter": text})
    assert re.search(r"\n( *)\^</pre>", page.text)[1] == " " * expected.value.position


async def test_a_selection_is_deleted_after_confirmation_and_restored(console):
    runs = await sweep(console.md)
    api = MlflowStore(console.md, "")
    assert "Delete 2 runs" in (await change(console, "/change/runs/delete", runs=runs[:2])).text
    assert len(names_in(await console.get("/runs"))) == 4
    done = await change(console, "/change/runs/delete", runs=runs[:2], confirmed="", next="/runs?rows=9")
    assert done.headers["location"] == "/runs?rows=9"
    assert names_in(await console.get("/runs")) == ["r3", "r2"]
    assert names_in(await console.get("/runs?filter=name = 'r0' OR name = 'r3'")) == ["r3"]
    assert names_in(await console.get("/runs?view=deleted")) == ["r1", "r0"]
    assert (await api.runs.info(f"{runs[0]:032x}")).lifecycle_stage == "deleted"
    await change(console, "/change/runs/restore", runs=runs[0], confirmed="")
    assert names_in(await console.get("/runs?view=deleted")) == ["r1"]


async def test_all_matches_are_those_that_the_page_showed(console, monkeypatch):
    await sweep(console.md)
    page = await console.get("/runs?rows=1&filter=name != 'r1'")
    url = html.unescape(re.search(r'formaction="([^"]*/delete[^"]*)"', page.text)[1])
    await console.md.put_execution("Train", name="later")
    with monkeypatch.context() as patch:
        patch.setattr(run_actions, "CHANGED_MAX", 2)
        assert (await change(console, url, all="1", confirmed="")).status_code == 400
    await change(console, url, all="1", confirmed="")
    assert names_in(await console.get("/runs")) == ["later", "r1"]


async def test_runs_are_moved_to_a_new_or_an_existing_experiment(console):
    runs = await sweep(console.md)
    for run in runs[:2]:
        await change(console, "/change/runs/move", runs=run, experiment="second", children="0", confirmed="")
    (second,) = await console.md.contexts_of(runs[0])
    assert second.name == "second"
    assert names_in(await console.get(f"/runs?experiment={second.id}")) == ["r1", "r0"]


async def test_a_partly_failed_rename_names_the_runs_that_were_not_changed(console):
    runs = await sweep(console.md, 3)
    names = {f"name-{runs[0]}": "best", f"name-{runs[1]}": "r2"}
    answer = await change(console, "/change/runs/rename", runs=runs[:2], confirmed="", **names)
    assert answer.status_code == 409
    assert "1 of 2 runs were changed" in answer.text
    assert f'/runs/{runs[1]}"' in answer.text
    assert names_in(await console.get("/runs")) == ["r2", "r1", "best"]


async def test_a_deleted_experiment_is_restored_with_its_runs(console):
    (run,) = await sweep(console.md, 1)
    (first,) = await console.md.contexts_of(run)
    await MlflowStore(console.md, "").runs.set_experiment_deleted(str(first.id), deleted=True)
    assert names_in(await console.get("/experiments")) == names_in(await console.get("/runs")) == []
    assert names_in(await console.get("/experiments?view=deleted")) == ["first"]
    await change(console, f"/change/{first.id}/restore-experiment")
    assert names_in(await console.get("/runs")) == ["r0"]


async def test_an_invalid_selection_changes_nothing(console):
    (run,) = await sweep(console.md, 1)
    (context,) = await console.md.contexts_of(run)
    for selection, status in (([], 400), (["x"], 400), ([run, context.id], 400), ([run, 12345], 404)):
        assert (await change(console, "/change/runs/delete", runs=selection, confirmed="")).status_code == status
    assert (await console.post("/change/runs/delete", data={"runs": run, "confirmed": ""})).status_code == 403
    assert names_in(await console.get("/runs")) == ["r0"]


async def test_the_export_has_every_match_and_every_column_in_the_tables_order(console, monkeypatch):
    monkeypatch.setattr(export, "LIMIT_MAX", 3)
    monkeypatch.setattr(export, "BATCH_ROWS", 2)
    runs = await sweep(console.md, 6)
    await console.md.log_metrics(runs[0], {"only.here": [(0, -0.1234567890123)]})
    rows = parse_csv(await console.get("/runs.csv?rows=1&filter=metrics.loss < 5&order=-metrics.loss"))
    assert [(row["name"], row["metrics.loss"]) for row in rows] == [(f"r{n}", f"{n}.0") for n in (4, 3, 2, 1, 0)]
    assert [row['metrics."only.here"'] for row in rows] == ["", "", "", "", "-0.1234567890123"]
    assert (rows[0]["experiment"], rows[0]["params.optimizer"]) == ("first", "adam")
    chosen = parse_csv(await console.get("/runs.csv?column=params.optimizer"))
    assert list(chosen[0])[-2:] == ["mlflow_run_id", "params.optimizer"]


@pytest.mark.parametrize("text", ["=1+1", "+A1", "-A1", "@SUM(A1)", "\t=1", "\r=1", " =1", "\n=1", "\uff1d1"])
async def test_exported_text_is_never_a_formula(console, text):
    await console.md.define_type(text, kind="execution")
    async with console.md.execution(text, name=text, context=text, custom={"c": text}) as run:
        await run.log(0, {"m": -math.inf})
    await console.md.tag(run.id, {"t": text})
    await console.md.log_params(run.id, {"p": text, "n": -1})
    (row,) = parse_csv(await console.get("/runs.csv"))
    escaped = f"'{text[0]}'{text[1:]}" if text[0] in "\t\r\n" else f"'{text}"
    assert {row[name] for name in ("name", "type", "experiment", "custom.c", "tags.t", "params.p")} == {escaped}
    assert (row["params.n"], row["metrics.m"]) == ("-1", "'-inf")


@pytest.mark.parametrize("text", ["a;=1+1;", "a\n@SUM(A1)", "a\t+A1", 'a; "-A1"'])
def test_no_formula_appears_where_a_spreadsheet_splits_at_another_separator(text):
    line = export.format_rows([[1, text, "a;b\nc"]])
    for separator in ";\t":
        cells = [cell for row in csv.reader(line.splitlines(), delimiter=separator) for cell in row]
        assert not [cell for cell in cells if cell.lstrip(' "').startswith(tuple("=+-@"))]
    assert line.endswith('"a;b\nc"\r\n')


async def test_an_interrupted_export_says_so_in_its_last_line(console, monkeypatch):
    async def fail(*_):
        raise Unavailable("no leader")

    await sweep(console.md, 1)
    monkeypatch.setattr(export, "read_related", fail)
    lines = export._lines(
        console.md, export.TableQuery(kind="execution"), [], await console.md.revision(), export.TextColumns()
    )
    await anext(lines)
    assert "This export is incomplete" in await anext(lines)
    with pytest.raises(Unavailable):
        await anext(lines)


async def test_nested_runs_follow_their_parent_even_if_it_is_on_another_page(console):
    start = console.md.execution
    async with (
        start("synod.run") as top,
        start("synod.run", parent=top.id) as middle,
        start("synod.run", parent=middle.id),
    ):
        pass
    for query, parents in [("", [top, middle]), ("rows=1", [middle]), ("order=name", [])]:
        page = (await console.get(f"/runs?{query}")).text
        expected = [str(parent.id) for parent in parents]
        assert re.findall(r'data-parent="(\d+)', page) == re.findall(r'id="nested-(\d+)', page) == expected


@pytest.mark.parametrize("count", [200, 1200])
async def test_the_last_of_many_parameters_are_offered_and_shown(console, monkeypatch, count):
    monkeypatch.setattr(tables, "SAMPLED_RUNS", 2)
    for seed in (71, 72, 73):
        params = {f"model.p{number}": 0 for number in range(count)} | {"seed": seed, "weight_decay": 0.1}
        async with console.md.execution("synod.run", name="bert", params=params):
            pass
    page = (await console.get("/runs")).text
    assert all(f'title="{seed}"' in page for seed in (71, 72, 73))
    assert ('value="params.weight_decay"' in page) if count == 200 else ("more are not listed" in page)


@pytest.mark.parametrize(("metric", "best"), [("val_acc", 11), ("val_loss", 11), ("width", 0)])
async def test_grouped_charts_begin_with_the_best_groups(console, metric, best):
    for depth in range(12):
        async with console.md.execution("synod.run", params={"depth": depth}) as run:
            await run.log(0, {metric: -depth if "loss" in metric else depth})
    (plot,) = (await console.get(f"/means.json?group=params.depth&metric={metric}")).json()["plots"]
    assert [int(each["group"]) for each in plot["curves"]] == [abs(best - rank) for rank in range(10)]
    assert re.findall(r"Select the group (\d+)", (await console.get("/runs?group=params.depth")).text)[0] == str(best)


async def test_the_list_beside_the_curves_plays_down_what_all_names_share(console):
    ids = []
    for rate in ("1e-4", "1e-3"):
        async with console.md.execution("synod.run", name=f"<b>ert-base_lr={rate}_cosine") as run:
            await run.log(0, {"loss": 1})
        ids.append(str(run.id))
    page = (await console.get(f"/compare?runs={','.join(ids)}")).text
    assert '<span class="shared">&lt;b&gt;ert-base_lr=</span>1e-4_<span class="shared">cosine</span>' in page


async def test_a_model_shows_its_aliases_above_its_versions(console):
    for _ in range(3):
        await console.md.publish(await console.md.draft("model", "net"))
    await console.md.alias("net@production", 1)
    assert "@production" in (await console.get("/models/net")).text.partition("<table")[0]
