"""Sweeps in a browser: saved views, the tutorial's promotion, attempts and forks."""

import asyncio
import os
import subprocess
import sys

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from tests.integration.console.plots_support import PLOT, drag_across_plot
from tests.integration.console.support import BROWSER_MARKS, served
from tests.repository.tutorials_support import blocks
from tests.unit.console.pages.attempts_support import resumed_run
from tests.unit.console.tables.sweeps_support import log_sweep

pytestmark = [pytest.mark.peers, *BROWSER_MARKS]


@pytest.fixture
async def visit(secured, browser):
    async with (
        connect_async(secured, token="write-secret", timeout_s=30.0) as store,
        served(secured, base_path="/lab") as home,
    ):
        page = browser(f"{home}/lab")
        await page.open("/runs")
        await page.type("input[name=token]", "write-secret\n")
        await page.wait("!!window.rows", "signed in")
        yield page, AsyncMetadata(store)
        errors = [each["message"] for each in page.driver.get_log("browser") if each["level"] == "SEVERE"]
        assert [each for each in errors if "status of 401" not in each] == []


async def save_and_reopen(page, name):
    await page.evaluate("window.isUnsaved = true")
    await page.click("#views summary")
    await page.type("#views input[name=name]", f"{name}\n")
    await page.wait("!window.isUnsaved", "saved")
    await page.open("/runs")
    await page.click("#views summary")
    await page.click("#views a")


async def test_a_saved_view_has_its_groups_and_the_settings_of_its_plots(visit):
    page, md = visit
    await log_sweep(md)
    await page.open("/runs?group=params.lr&column=metrics.loss")
    await page.click("#controls [name=log]")
    await page.wait(f"{PLOT}.layout.yaxis.type === 'log'", "a logarithmic scale")
    await page.click("select[name=group] option[value='params.optimizer']")
    await page.wait("legend.children.length === 4", "groups by two fields")
    await page.click("#legend button")
    await page.click(".enlarge")
    await page.wait(f"{PLOT}.querySelector('.nsewdrag').getBBox().width > 900", "the plot is enlarged")
    await asyncio.to_thread(drag_across_plot, page.driver)
    await page.wait("location.search.includes('zoom')", "zoomed")
    names = f"{PLOT}.data.map((each) => each.name).sort()"
    view = f"[{PLOT}.layout.yaxis.type, {PLOT}.layout.xaxis.range, {names}, plots.firstChild.className]"
    seen = await page.evaluate(view)
    assert (seen[0], len(set(seen[2]))) == ("log", 3)
    await page.click("th.metric a")
    await page.wait("location.search.includes('order')", "sorted")
    await save_and_reopen(page, "by optimizer")
    assert await page.wait(view, "the saved view") == seen

    await page.click("[data-selects=table]")
    await page.click("#compare")
    axes = await page.wait("parallel.layout.xaxis.ticktext", "parallel coordinates")
    assert axes == ["lr (log)", "opt.momentum", "optimizer", "seed", "loss"]
    assert {"Adam", "SGD"} <= set(await page.evaluate("parallel.layout.annotations.map((each) => each.text)"))
    await page.click("select[name=x] option[value='params.optimizer']")
    await page.click("#scatter-controls summary")
    await page.click("[data-field='params.seed'] option:last-child")
    await save_and_reopen(page, "all runs")
    assert "seed" not in await page.wait("parallel.layout.xaxis.ticktext", "the saved comparison")
    assert await page.evaluate("scatter.layout.xaxis.ticktext") == ["Adam", "SGD"]


async def test_the_tutorials_best_checkpoint_is_promoted_in_the_browser(visit, secured, tmp_path):
    page, md = visit
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SYNOD_")}
    environment |= {"SYNOD_ENDPOINTS": secured, "SYNOD_TOKEN": "write-secret", "SYNOD_HOME": str(tmp_path / "home")}

    def run(program):
        subprocess.run([sys.executable, "-c", "import synod\n" + program], cwd=tmp_path, env=environment, check=True)

    (sweep,) = blocks("ml-engineer.md", "python")
    await page.open("/compare")  # a page that does not follow the sweep
    await asyncio.to_thread(run, sweep)
    await page.open("/runs")
    await page.click("select[name=group] option[value='*']")
    await page.wait("legend.children.length === 6", "six configurations")
    await page.click(".columns summary")
    await page.click("[name=column][value='metrics.val_loss.min']")
    await page.click(".columns button")
    await page.click("[title='Sort by metrics.val_loss.min']")
    await page.wait(
        "!!document.querySelector('[aria-sort=ascending]') && plots.lastChild.lastChild.data.length", "ranked"
    )
    table = await page.evaluate("location.search")
    await page.click("[data-selects=table]")
    await page.click("#compare")
    assert (await page.wait("parallel.layout.xaxis.ticktext", "compared"))[:3] == ["lr (log)", "optimizer", "seed"]
    await page.open(f"/runs{table}")
    await page.click("#rows th[scope=row] a")
    await page.click("#models [title='Sort by metrics.val_loss']")
    await page.wait(f"!!models.querySelector('[aria-sort=ascending]') && {PLOT}.data.length", "the best run")
    await page.click("#models tbody a")
    await page.type("#changes input[name=alias]", "line@production\n")
    await page.wait("!!changes.querySelector('.alias')", "promoted")
    assert (await md.resolve("line@production")).step == 2
    await asyncio.to_thread(run, 'assert synod.download("line@production").read_text() == "2.501"')


async def test_an_attempt_becomes_a_fork_whose_plots_have_the_shared_beginning(visit):
    page, md = visit
    steps = "plots.firstChild.lastChild.data.map((each) => each.x)"
    await page.open(f"/runs/{await resumed_run(md)}")
    await page.click(".relatives a[href$=all]")
    attempts = await page.wait(f"location.search.includes('attempt') && {steps}", "the attempts")
    assert attempts == [[0, 1, 2, 3], [2, 3, 4, 5]]
    await page.click("#values td:last-child button")
    assert await page.wait(f"!location.search && {steps}", "the fork") == [[0, 1], [1, 2], [2, 3, 4, 5]]
    await page.click("#facts a")
    await page.wait(f"facts.innerText.includes('Compare forks') && {steps}", "the source")
    await page.click(".relatives a[href*=compare]")
    assert len(await page.wait(f"legend.children.length === 2 && {steps}", "both runs")) == 4
