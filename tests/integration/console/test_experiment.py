"""An experiment of 50 runs with ten metrics, in a real browser."""

import asyncio
import itertools

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from tests.integration.console.support import BROWSER_MARKS, served
from tests.unit.console.pages.results_first_support import COUNTERS, RESULTS

pytestmark = [*BROWSER_MARKS, pytest.mark.peers]

PLOT = "document.querySelector('#plots .plot')"
TITLES = "[...document.querySelectorAll('#plots figcaption b')].map((each) => each.textContent)"


async def test_the_first_screen_has_the_best_run_and_its_validation_curve(secured, browser):
    async with connect_async(secured, token="write-secret", timeout_s=30.0) as store, served(secured) as home:
        md = AsyncMetadata(store)
        for number in range(50):
            async with md.execution("synod.run", name=f"trial-{number}", context="sweep") as run:
                for step in range(25):
                    await run.log(step, dict.fromkeys(COUNTERS + RESULTS, step / (step + 2 + abs(number - 17))))
        page = browser(home)
        await asyncio.to_thread(page.driver.set_window_size, 1366, 900)
        await page.open("/experiments")
        await page.type("input[name=token]", "write-secret\n")
        await page.click("#rows a[href^='/experiments/']")
        await page.wait(f"{PLOT}?.data?.length === 50", "all runs in the first plot")
        bold = f"{PLOT}.data.filter((each) => each.line.width > 2).map((each) => each.name)"
        first = await page.evaluate(f"[legend.querySelector('a').textContent, {TITLES}[0], {bold}]")
        assert first == ["trial-17", "val/acc1", ["trial-17"]]
        for part in (PLOT, "legend.firstElementChild"):
            assert await page.evaluate(f"{part}.getBoundingClientRect().bottom <= innerHeight")
        await page.click("#plots .fold")
        await page.wait(f"{TITLES}.length === 7 && {TITLES}[0] === 'train/loss'", "the validation is folded")
        await page.click("#legend button")
        await page.open(await page.evaluate("location.pathname + location.search"))
        await page.wait(f"{TITLES}.length === 7 && {PLOT}.data?.length === 49", "the URL keeps both choices")
        await page.evaluate("plots.lastChild.scrollIntoView()")
        await page.wait("plots.lastChild.lastChild.data?.length === 49", "a plot is drawn when it comes into view")


UNREADABLE = """(() => {
  const cut = all('#legend a, #rows th').filter((each) => each.scrollWidth > each.clientWidth);
  const labels = all('.ytick text, .bartext').map((each) => [each, each.getBoundingClientRect()]);
  const overlap = (a, b) => a !== b && a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;
  const covered = labels.filter(([, a]) => labels.some(([, b]) => overlap(a, b))).map(([each]) => each);
  return [...cut, ...covered].map((each) => each.textContent);
})()"""


async def test_the_runs_of_a_sweep_can_be_told_apart(secured, browser):
    async with connect_async(secured, token="write-secret", timeout_s=30.0) as store, served(secured) as home:
        md, runs = AsyncMetadata(store), {}
        for lr, wd, seed in itertools.product((0.0001, 0.0003, 0.001, 0.003), (0, 0.001, 0.01, 0.1), range(3)):
            name, params = f"resnet50-lr{lr}-wd{wd}-s{seed}", {"lr": lr, "wd": wd, "seed": seed, "model": "resnet50"}
            async with md.execution("synod.run", name=name, context="sweep", params=params) as run:
                for step in range(25):
                    loss = 1 / (1.2 + 300 * lr * step) + wd + seed / 100
                    await run.log(step, {"val_acc": 1 - loss, "val_loss": loss, "train_loss": loss / 2})
                await run.log(24, {"test_acc": 0.99 - loss})
            runs[name] = str(run.id)
        page, experiment = browser(home), await md.by_name("synod.experiment", "sweep")
        await page.open("/runs")
        await page.type("input[name=token]", "write-secret\n")
        await page.wait("!!window.rows", "the table")
        paths = f"/experiments/{experiment.id}", f"/compare?runs={','.join(runs.values())}"
        for width, path in itertools.product((1440, 1024), paths):
            await asyncio.to_thread(page.driver.set_window_size, width, 900)
            await page.open(path)
            await page.wait(f"{PLOT}?.data?.length === 48", "the curves")
            if "compare" in path:
                assert await page.evaluate("all('#differing b').map((each) => each.textContent)") == [
                    "lr",
                    "seed",
                    "wd",
                ]
                assert await page.evaluate("differing.getBoundingClientRect().bottom < innerHeight")
            await page.evaluate("all('.many-bars')[0].scrollIntoView()")
            await page.wait("all('.bartext').length === 48", "the bars")
            for selector in ("#legend a", ".many-bars .ytick text"):
                assert set(await page.evaluate(f"all('{selector}').map((each) => each.textContent)")) == runs.keys()
            assert await page.evaluate(UNREADABLE) == []
