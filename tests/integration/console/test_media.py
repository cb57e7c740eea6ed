"""Media in a real browser: what either client logs shows in both UIs, and figures cannot reach another site."""

import asyncio
import json
from pathlib import Path

import numpy as np
import plotly.graph_objects as go
import pytest

import synod
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from tests.integration.console.support import BROWSER_MARKS, served
from tests.support.mlflow import mlflow_python, run_script

pytestmark = [*BROWSER_MARKS, pytest.mark.peers]

STOCK_CLIENT = """
import mlflow, numpy
with mlflow.start_run() as run:
    for step in (0, 5):
        mlflow.log_image(numpy.zeros((4, 20 + step, 3), "uint8"), key="val/sample", step=step, synchronous=True)
    mlflow.log_table({"city": ["Rome"]}, "cities.json")
print(run.info.run_id)
"""

WIDTHS = "String([...document.querySelectorAll('.images img')].map((each) => each.naturalWidth))"


@pytest.fixture
async def md(secured, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    async with connect_async(secured, token="write-secret", timeout_s=30.0) as store:
        yield AsyncMetadata(store)


async def log_media(md, **more):
    async with md.execution("synod.run", context="native") as run:
        for step in (0, 3):
            values = {
                "val/sample": synod.Image(np.ones((6, 10 + step)), caption=f"<i>{step}"),
                "answers": synod.Table({"city": ["<b>Oslo</b>"]}),
            }
            await run.log(values | {"weights": np.arange(9.0), "loss": 1 / (1 + step), "epoch": 7 * step}, step=step)
        await run.log(more, step=3)
    return run


async def sign_in(page, path):
    await page.open(path)
    await page.type("input[name=token]", "write-secret\n")


async def scroll_to(page, selector):
    await page.wait(f"(document.querySelector({selector!r}).scrollIntoView(), true)", selector)


async def test_the_console_compares_what_both_clients_logged(md, secured, browser, tmp_path):
    run = await log_media(md)
    async with served(secured) as home:
        token = {"MLFLOW_TRACKING_TOKEN": "write-secret"}
        output = await asyncio.to_thread(run_script, mlflow_python(), STOCK_CLIENT, home, cwd=tmp_path, **token)
        stock = await md.by_external_id(output.split()[-1])
        page = browser(home)
        await sign_in(page, f"/compare?runs={run.id},{stock.id}&axis=metrics.epoch")
        plot = "plots.firstChild.lastChild"
        await page.wait(f"String({plot}.data[0].x) === '0,21'", "the loss by epoch")
        await page.click("#plots figure:first-child select")
        await page.click("#plots figure:first-child option[value=epoch]")
        await page.wait(f"{plot}.data.length === 2 && location.search.includes('with=')", "two metrics in a plot")
        await scroll_to(page, "figure.images")
        await page.wait(f"{WIDTHS} === '13,25'", "the last images")
        assert await page.evaluate("document.querySelector('.caption').textContent") == "<i>3"
        await page.type("figure.images input", "\ue012")  # the left arrow
        await page.wait(f"{WIDTHS} === '13,20'", "the images at step 3")
        for selector, text in (("figure.tables", "<b>Oslo</b>"), ("figure.tables + figure.tables", "Rome")):
            await scroll_to(page, selector)
            await page.wait(f"document.body.innerText.includes({text!r})", text)
        await scroll_to(page, "figure.histograms")
        await page.wait("String(document.querySelector('.histograms .plot').data[0].x) === '0,3'", "the histograms")
        await page.open(await page.evaluate("location.pathname + location.search"))
        await scroll_to(page, "figure.images")
        await page.wait(f"{WIDTHS} === '13,20'", "the URL holds the step")


async def test_mlflows_ui_shows_native_images_and_tables(md, secured, browser):
    run = await log_media(md)
    (experiment,) = await md.contexts_of(run.id)
    table = next(name for name in await md.files(run.id) if name.startswith("tables/"))
    async with served(secured, mlflow_ui=str(Path(mlflow_python()).parents[1])) as home:
        page = browser(home)
        await sign_in(page, "/runs")
        await page.wait("!!document.getElementById('rows')", "the runs")
        route = f"#/experiments/{experiment.id}/runs/{run.mlflow_id}"
        await page.open(f"/mlflow-ui{route}/model-metrics")
        images = "[...document.querySelectorAll('img[src^=blob]')]"
        await page.wait(f"{images}.some((each) => each.naturalWidth >= 10)", "the image")
        await page.evaluate(f"location.hash = {json.dumps(f'{route}/artifacts/{table}')}")
        await page.wait("document.querySelector('[role=table]').innerText.includes('Oslo')", "the table")


async def test_a_figure_cannot_make_the_browser_contact_another_site(md, secured, browser):
    connections = []
    server = await asyncio.start_server(lambda _, writer: (connections.append(1), writer.close()), "127.0.0.1", 0)
    other = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    link = f'<a href="{other}/link" target="_self">a link</a>'
    hidden = {"name": "hidden", "source": f"{other}/template", "sizex": 1, "sizey": 1}
    layout = {"title": link, "images": [{"source": f"{other}/image"}], "map": {"style": f"{other}/style"}}
    layout["template"] = {"layout": {"images": [hidden]}}
    traces = [go.Scatter(y=[1, 2]), go.Scattermap(lat=[1], lon=[1]), go.Scattergeo(lat=[1], lon=[1])]
    run = await log_media(md, figure=go.Figure(traces, layout))
    async with server, served(secured) as home:
        page = browser(home)
        await sign_in(page, f"/runs/{run.id}")
        await scroll_to(page, "figure.figures")
        await page.wait("!!document.querySelector('iframe')", "the frame")
        await asyncio.to_thread(page.driver.switch_to.frame, 0)
        await page.wait("document.querySelectorAll('.point').length === 2", "the figure")
        assert "maps and linked images" in await page.evaluate("document.body.innerText")
        await page.click(".gtitle a")
        request = f"fetch('{other}', {{ mode: 'no-cors' }}).then(() => 'sent', () => 'blocked')"
        assert await page.evaluate("[origin, location.pathname]") == ["null", "/figure-frame"]
        assert await page.evaluate(request) == "blocked"
        await asyncio.to_thread(page.driver.switch_to.default_content)
    assert not connections
