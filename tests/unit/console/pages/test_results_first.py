"""Tables and pages open on results: the ranking of metrics, and an experiment's runs beside their curves."""

import html
import json
import math
import re

import pytest

from synod.console.pages import models, run_list
from synod.metadata.metrics.ranking import best_direction, rank_metrics
from synod.metadata.tracking.saved_versions import SavedVersions
from tests.support.space import log_model
from tests.unit.console.editing.deletion_support import api, root  # noqa: F401 - a fixture
from tests.unit.console.pages.results_first_support import COUNTERS, RESULTS


def listed(page):
    return re.findall(r'</button>\s*<a href="/runs/\d+" title="(.*?)"', page.text)


def headings(page):
    return re.findall(r'title="Sort by ((?:metrics|tags)\..*?)"', page.text)


async def log_runs(md, values):
    for number, value in enumerate(values):
        params = dict.fromkeys(("lr", "depth", "width", "seed"), number)
        async with md.execution("synod.run", name=f"<{number}", context="sweep", params=params) as run:
            await run.log(0, dict.fromkeys(COUNTERS + RESULTS, value))
            if not number:
                await run.log_artifact(b"pixels", "sample.png")
    return f"/experiments/{(await md.by_name('synod.experiment', 'sweep')).id}"


def test_results_rank_before_counters():
    names = [*RESULTS[:3], "Test Accuracy", "train/loss", "interval", *COUNTERS, "val/time", "layer2/x", "system/cpu"]
    assert rank_metrics(reversed(names)) == names
    assert [best_direction(name) for name in ("top1_error", "mAP", "loss_scale", "gap")] == ["min", "max", None, None]


async def test_a_table_shows_results_and_the_column_of_its_order(console):
    await log_runs(console.md, [1, 2])
    assert headings(await console.get("/runs")) == [f"metrics.{name}" for name in RESULTS]
    for order in ("metrics.epoch", "tags.team"):
        assert headings(await console.get(f"/runs?order=-{order}&column=metrics.lr")) == [order, "metrics.lr"]


async def test_an_experiment_lists_its_best_runs_beside_their_curves(console, monkeypatch):
    path = await log_runs(console.md, [0.9, math.nan, 0.1, 0.5])
    page = await console.get(path)
    assert json.loads(html.unescape(re.search(r'data-metrics="(.*?)"', page.text)[1])) == RESULTS + COUNTERS
    assert "sample.png" not in page.text
    for query, numbers in (("", "0321"), ("rank=val/loss", "2301"), ("rank=val/loss&best=max", "0321")):
        assert listed(await console.get(f"{path}?{query}")) == [f"&lt;{number}" for number in numbers]
    comparison = await console.get(html.unescape(re.search(r'href="(/compare\?.*?)"', page.text)[1]))
    assert listed(comparison) == listed(page)
    monkeypatch.setattr(run_list, "COMPARED_MAX", 2)
    assert listed(await console.get(path)) == listed(page)[:2]  # the best is the oldest


@pytest.mark.parametrize(
    ("direction", "names"),
    [
        ("min", "validation_0-mlogloss valid_0-l2 merror rmsle multi_logloss neg_log_likelihood neg_loss l1"),
        ("max", "test_neg_mean_squared_error neg_log_loss neg_brier_score d2_absolute_error_score ndcg@5 l2/acc"),
        (None, "grad_l2 val_cost"),
    ],
)
def test_the_metrics_of_common_libraries_have_their_direction(direction, names):
    assert [name for name in names.split() if best_direction(name) != direction] == []


async def test_a_declared_direction_comes_first_and_without_any_no_run_is_the_best(console):
    path = await log_runs(console.md, [0.1, 0.9])
    assert 'class="ranked"' not in (await console.get(f"{path}?rank=lr")).text
    await console.md.define_type("synod.run", kind="execution", metrics={"lr": "min", "val/acc1": "min"})
    for name in ("lr", "val/acc1"):
        page = await console.get(f"{path}?rank={name}")
        assert (listed(page)[0], 'class="ranked"' in page.text) == ("&lt;0", True)


async def test_a_group_names_its_unfinished_runs_and_can_leave_them_out(console):
    for value, status in ((0.875, "FINISHED"), (0.125, "FAILED")):
        run = (await api(console, "runs/create", run_name="same"))["run"]["info"]["run_id"]
        await api(console, "runs/log-metric", run_id=run, key="acc", value=value, timestamp=1)
        await api(console, "runs/update", run_id=run, status=status)
    for words in ("", "same", "metrics.acc > 0 OR name = 'x'"):
        page = await console.get("/runs", params={"group": "*", "filter": words})
        assert "includes 1 failed" in page.text
        page = await console.get(html.unescape(re.search(r'href="([^"]*)">Leave those out', page.text)[1]))
        assert (page.status_code, "0.875" in page.text, "0.125" in page.text) == (200, True, False)


async def test_a_model_shows_the_aliases_of_other_pages_and_marks_inferred_values(console, monkeypatch):
    monkeypatch.setattr(models, "PER_PAGE", 2)
    async with console.md.execution("synod.run") as run:
        await log_model(run, b"", metrics={"acc": 0}, aliases="production")
        await run.log(0, {"acc": 1})
        await log_model(run, b"", step=0)
        # An earlier release recorded no scoring.
        monkeypatch.setattr(SavedVersions, "add", lambda _self, _model, _id, checkpoint, _given: (checkpoint, {}))
        await log_model(run, b"", step=1)
    for query in ("", "?order=-metrics.acc"):
        page = (await console.get(f"/models/net{query}")).text
        assert ("<b>@production</b>" in page, page.count("<td data-inferred")) == (True, 1)


async def test_an_order_that_mixes_data_sets_names_them(console, caplog):
    await api(console, "registered-models/create", name="m")
    for scores in ({"train": 0.97, "<test>": 0.93}, {"<test>": 0.7, "train": 0.95}):
        run = (await api(console, "runs/create"))["run"]["info"]["run_id"]
        model = (await api(console, "logged-models", experiment_id="0", source_run_id=run))["model"]["info"]["model_id"]
        for time_ms, (name, value) in enumerate(scores.items(), 1):
            point = {"key": "acc", "value": value, "timestamp": time_ms, "step": 1, "dataset_name": name}
            await api(console, "runs/log-metric", run_id=run, model_id=model, dataset_digest="d", **point)
        await api(console, "model-versions/create", name="m", source=f"models:/{model}", run_id=run, model_id=model)
    ranked = await console.md.model_versions("m", order_by="-metrics.acc")
    assert [(each.metrics["acc"], each.metric_datasets["acc"]) for each in ranked] == [
        (0.95, "train (d)"),
        (0.93, "<test> (d)"),
    ]
    page = (await console.get("/models/m?order=-metrics.acc")).text
    assert all("mixes values from different data sets" in text for text in (caplog.text, page))
    assert "on &lt;test&gt; (d)" in page


async def test_the_list_of_runs_names_a_parameter_that_is_none(console):
    ids = []
    for dropout in (None, 0.1):
        async with console.md.execution("synod.run", params={"dropout": dropout}) as run:
            await run.log(0, {"loss": 1.0})
        ids.append(run.id)
    assert "<small>dropout=(none)</small>" in (await console.get(f"/compare?runs={ids[0]},{ids[1]}")).text
