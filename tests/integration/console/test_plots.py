"""A sweep of twelve nested runs in a real browser."""

import asyncio
import json
import math

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from tests.integration.console.plots_support import PLOT, drag_across_plot
from tests.integration.console.support import BROWSER_MARKS, served

pytestmark = [*BROWSER_MARKS, pytest.mark.peers]

OVERFLOW = "document.documentElement.scrollWidth - document.documentElement.clientWidth"
VISIBLE_ROWS = "document.querySelectorAll('#rows tbody tr:not([hidden])').length"


async def test_a_sweep_is_unfolded_compared_and_zoomed(secured, browser, tmp_path):
    async with (
        connect_async(secured, token="write-secret", timeout_s=30.0) as store,
        served(secured, artifacts=str(tmp_path / "files")) as home,
    ):
        md = AsyncMetadata(store)
        runs = await log_sweep(md, 12)
        for number, run in enumerate(runs):
            points = [(step, math.exp(-step / (400 + 200 * number))) for step in range(5000)]
            await md.log_metrics(
                run,
                {"loss": points, "validation/" * 6: points[::500], "score": points[900:901], "system/cpu": points[:2]},
            )
        page = browser(home)
        await page.open("/runs")
        await page.type("input[name=token]", "write-secret\n")
        await page.wait(f"{VISIBLE_ROWS} === 1", "only the parent")
        await page.click(".nested summary")
        await page.wait(f"{VISIBLE_ROWS} === 13", "the nested runs")

        await page.open(f"/compare?runs={','.join(map(str, runs))}&rank=loss")
        await page.wait("plots.children[1].lastChild.data?.length === 12", "the validation plot")
        assert await page.evaluate("[legend.children.length, plots.children.length]") == [12, 3]
        assert await page.evaluate(f"new Set({PLOT}.data.map((each) => each.line.color)).size") == 12
        await page.click("#legend button")
        await page.wait("plots.children[1].lastChild.data.length === 11", "a run is hidden")
        await page.click(".enlarge")
        await page.wait(f"{PLOT}.querySelector('.nsewdrag').getBBox().width > 900", "the plot is enlarged")
        other = "plots.children[1].lastChild"
        await page.evaluate(f"{other}.scrollIntoView()")
        await page.wait(
            f"Math.abs({other}.querySelector('svg').clientWidth - {other}.clientWidth) < 2", "the others fit"
        )
        await page.evaluate("plots.firstChild.scrollIntoView()")
        await asyncio.to_thread(drag_across_plot, page.driver)
        points_in_view = f"{PLOT}.data[0].x.filter((x) => x >= 2600 && x < 2700).length"
        await page.wait(f"{points_in_view} === 100 && {PLOT}.layout.xaxis.range[0] > 2000", "every point in view")
        await page.click(".reset")
        await page.wait(f"{points_in_view} < 100 && {PLOT}.layout.xaxis.range[0] < 100", "the overview")
        await page.click("#system-metrics")
        await page.wait("plots.innerText.includes('system/cpu')", "the system metrics")


async def test_a_comparison_and_a_logged_table_fit_a_phone(secured, browser, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", root := str(tmp_path / "files"))
    table = {"columns": ["question", "answer", "score"], "data": [["<b>Why?</b>", "It depends. " * 30, 0.5]] * 3}
    async with (
        connect_async(secured, token="write-secret", timeout_s=30.0) as store,
        served(secured, artifacts=root) as home,
    ):
        md, runs = AsyncMetadata(store), []
        for number in range(2):
            async with md.execution("synod.run", params={"lr": number}) as run:
                await run.log_artifact(json.dumps(table).encode(), "table.json")
            await md.log_metrics(run.id, {"validation/" * 6: [(0, 1.0), (1, number)]})
            runs.append(run.id)
        page = browser(home)
        screen = {"width": 400, "height": 900, "deviceScaleFactor": 1, "mobile": False}
        await asyncio.to_thread(page.driver.execute_cdp_cmd, "Emulation.setDeviceMetricsOverride", screen)
        await page.open(f"/runs/{run.id}/files?path=table.json")
        await page.type("input[name=token]", "write-secret\n")
        await page.wait("document.querySelector('#preview td')?.innerText === '<b>Why?</b>'", "the table")
        assert await page.evaluate(OVERFLOW) == 0
        await page.open(f"/compare?runs={runs[0]},{runs[1]}")
        await page.wait(f"{PLOT}?.data?.length === 2", "the plot")
        assert await page.evaluate(f"[innerWidth, {OVERFLOW}]") == [400, 0]


async def log_sweep(md, trials):
    """Return the ids of new runs that have one parent."""
    async with md.execution("synod.run", name="sweep") as parent:
        runs = []
        for number in range(trials):
            async with md.execution(
                "synod.run", name=f"resnet-trial-{number}", parent=parent.id, params={"lr": number / 10}
            ) as run:
                runs.append(run.id)
    return runs
