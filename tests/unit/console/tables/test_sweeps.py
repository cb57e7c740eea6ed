"""A sweep in the console: groups, searches by name, default columns, parallel axes and saved views."""

import html
import json
import math
import re
from itertools import product

import pytest

from synod.console.editing import saved_views
from synod.console.pages import grouping, objects
from synod.console.plots.axes import to_axis
from synod.console.tables.columns import Column
from synod.console.tables.hyperparameters import is_hyperparameter
from synod.metadata.maintenance.check import check
from tests.unit.console.pages.pages_support import names_in
from tests.unit.console.tables.run_table_support import change
from tests.unit.console.tables.sweeps_support import log_sweep


async def mean_curves(console, page):
    source = html.unescape(re.search(r'data-source="(.*?)"', page.text)[1])
    (plot,) = (await console.get(f"{source}&metric=loss")).json()["plots"]
    return [(each["label"], each["values"][-1]) for each in plot["curves"]]


@pytest.mark.heavy
async def test_runs_are_grouped_by_several_fields_or_by_all_but_the_seed(console):
    runs = await log_sweep(console.md)
    assert "mix runs that differ in optimizer." in (await console.get("/runs?group=params.lr")).text
    unsorted = (await console.get("/runs?column=metrics.loss.min&column=metrics.loss.max")).text
    assert all(f"order={best_first}" in unsorted for best_first in ("metrics.loss.min", "-metrics.loss.max"))
    for query in ("group=params.lr&group=params.optimizer", "group=*"):
        page = await console.get(f"/runs?{query}&order=metrics.loss.min")
        assert "mix runs" not in page.text
        assert "Sort by metrics.loss.min" in page.text
        assert await mean_curves(console, page) == [
            ("lr=0.1, optimizer=SGD (2)", 30.5),
            ("lr=0.001, optimizer=SGD (2)", 30.5),
            ("lr=0.1, optimizer=Adam (2)", 40.5),
            ("lr=0.001, optimizer=Adam (2)", 40.5),
        ]
    assert "Ignored: output_dir, seed." in page.text
    assert await mean_curves(console, await console.get("/runs?group=*&filter=sgd_0.1")) == [("all runs (2)", 30.5)]
    assert "No matches" in (await console.get("/runs?group=*&filter=nothing")).text
    await console.md.log_metrics(runs[0], {"loss": [(2, math.nan)]})
    assert "(1 of 2)" in (await console.get("/runs?group=*")).text


async def test_the_properties_of_typed_runs_separate_groups(console):
    await console.md.define_type("Train", kind="execution", properties={"rate": float, "seed": int})
    for rate, seed in product((0.5, 60.0), (0, 1)):
        async with console.md.execution("Train", properties={"rate": rate, "seed": seed}) as run:
            await run.log(1, {"loss": rate + seed})
    page = await console.get("/runs?group=*")
    assert await mean_curves(console, page) == [("0.5 (2)", 1.0), ("60 (2)", 60.5)]
    assert "Ignored: seed." in page.text
    assert "mix runs that differ in rate." in (await console.get("/runs?group=state")).text


async def test_the_last_of_many_parameters_separates_groups(console, monkeypatch):
    for width in (1, 2):
        async with console.md.execution("synod.run", params={f"p{n}": 0 for n in range(500)} | {"width": width}):
            pass
    assert (await console.get("/runs?group=*")).text.count('class="group"') == 2
    monkeypatch.setattr(grouping, "WIDE_RUNS_MAX", 1)
    assert "narrow the filter" in (await console.get("/runs?group=*")).text


def test_only_seeds_and_the_names_of_outputs_are_ignored():
    assert not any(map(is_hyperparameter, ("data_seed", "svc__random_state", "train.SEED", "logging_dir", "run_name")))
    assert all(map(is_hyperparameter, ("data_dir", "model.name", "seed_fraction", "n_seeds", "ckpt_path", "dropout")))


async def test_plain_words_search_names(console):
    await console.md.define_type("Train", kind="execution")
    names = ["ResNet_50 (it's new)", "resnet-50", "100%", "name", "a\\b", "fold in 2"]
    for name in names:
        await console.md.put_execution("Train", name=name)
    searches = {"RESNET": [1, 0], "t_5": [0], "(it's resnet": [0], "0%": [2], "name": [3], "a\\b": [4], "fold in": [5]}
    for text, expected in (searches | {"name LIKE 'res%'": [1], "NOT (name IS NOT NULL)": []}).items():
        page = await console.get("/runs", params={"filter": text, "type": "Train"})
        assert page.status_code == 200
        assert list(map(html.unescape, names_in(page))) == [names[at] for at in expected], text
    for text in ("lr > 1", "metrics.loss", "name LIKE res"):
        assert (await console.get("/runs", params={"filter": text})).status_code == 400


async def test_default_columns_and_axes_show_what_was_swept(console):
    runs = await log_sweep(console.md)
    columns = re.findall(r'Sort by (?:params|tags)\.(.*?)"', (await console.get("/runs")).text)
    assert columns == ["epochs", "lr", "opt.momentum", "optimizer", "seed", "width"]
    page = await console.get("/compare", params={"runs": runs})
    axes = {each["name"]: each for each in json.loads(re.search(r'id="axes">(.*?)</script>', page.text)[1])["columns"]}
    shown = {name: each["scales"][0] for name, each in axes.items() if each["shown"]}
    assert shown == {"lr": "log", "opt.momentum": "linear", "optimizer": "text", "seed": "linear", "loss": "linear"}
    assert (axes["optimizer"]["labels"], axes["optimizer"]["values"]) == (["Adam", "SGD"], [0] * 4 + [1] * 4)
    assert axes["loss.min"]["values"][-1] == 3


async def test_results_are_shown_before_speeds(console):
    speeds = {f"eval_{number}_per_second": 1.0 for number in range(8)}
    async with console.md.execution("synod.run") as run:
        await run.log(0, speeds | {"train_loss": 1.0})
    assert "Sort by metrics.train_loss" in (await console.get("/runs")).text


def test_a_missing_parameter_is_one_of_few_choices_or_a_gap_among_many():
    depth = Column.of("params.max_depth")
    assert to_axis(depth, [10, None, 5]).labels == ["5", "10", "(none)"]
    assert to_axis(depth, [None, *range(20)]).values == [None, *range(20)]


async def listed_views(console):
    links = re.findall(r'class="chip"><a href="(.*?)">([^<]*)</a>', (await console.get("/runs")).text)
    return {html.unescape(name): html.unescape(url) for url, name in links}


async def test_a_view_is_saved_for_all_visitors_and_replaced_only_on_request(console, monkeypatch):
    monkeypatch.setattr(saved_views, "VIEWS_MAX", 1)
    name, save = '<b>"best"', "/change/views/save"
    await change(console, save, name=name, url="/runs?group=name&group=state&log=1&page=token")
    console.client.cookies.clear()
    assert "select Replace" in (await change(console, save, name=name, url="/runs")).text
    assert "at most 1 views" in (await change(console, save, name="other", url="/runs")).text
    assert await listed_views(console) == {name: "/runs?group=name&group=state&log=1"}
    await change(console, save, name=name, url="/compare?runs=1", replace="on")
    assert await listed_views(console) == {name: "/compare?runs=1"}
    assert not (await check(console.md.store)).faults
    await change(console, "/change/views/delete", name=name)
    assert await listed_views(console) == {}


async def test_an_invalid_view_is_not_saved(console):
    for name, url in [(" ", "/runs"), ("a", "//other.test/runs"), ("a", "/runs?filter=" + "x" * 7000)]:
        assert (await change(console, "/change/views/save", name=name, url=url)).is_client_error
    assert await listed_views(console) == {}


async def test_a_runs_page_ranks_the_versions_that_were_scored_only_later(console, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    (weights := tmp_path / "weights").write_text("w")
    async with console.md.execution("synod.run") as run:
        versions = [await run.log_model(weights, "net") for _ in range(2)]
    for version, score in zip(versions, (0.625, 0.375), strict=True):
        await console.md.log_metrics(version, {"test": [(0, score)]})
    page = await console.get(f"/runs/{run.id}?order=metrics.test")
    assert (names_in(page), ">0.375<" in page.text) == (["net@2", "net@1"], True)


async def test_sorting_a_runs_models_finds_the_best_beyond_those_listed(console, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setattr(objects, "NEIGHBOURS_MAX", 2)
    (weights := tmp_path / "weights").write_text("w")
    async with console.md.execution("synod.run") as run:
        for step, loss in enumerate((0.1, 9.0, 5.0)):
            await run.log(step, {"loss": loss})
            await run.log_model(weights, "net", step=step)
    assert names_in(await console.get(f"/runs/{run.id}")) == ["net@3", "net@2"]
    assert names_in(await console.get(f"/runs/{run.id}?order=metrics.loss")) == ["net@1", "net@3"]
