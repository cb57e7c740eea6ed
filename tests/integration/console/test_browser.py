"""The pages in a real browser, as a visitor uses them. Skipped where there is no Chromium or no Selenium."""

import asyncio
import contextlib
import shutil
from types import SimpleNamespace

import pytest
import uvicorn

from replica.client import connect_async
from replica.console import Settings, create_app
from replica.metadata import AsyncMetadata
from replica.node.clients.access import hash_token
from tests.support.nodes import eventually, nodes

webdriver = pytest.importorskip("selenium.webdriver")
CHROMIUM, DRIVER = shutil.which("chromium"), shutil.which("chromedriver")

pytestmark = [
    pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="chromium and chromedriver are not installed"),
    # Selenium 4 opens sockets that it leaves to the garbage collector.
    pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning"),
]

TIMEOUT_S = 60.0


@contextlib.asynccontextmanager
async def served(endpoints):
    """A console that listens; yields its address."""
    server = uvicorn.Server(uvicorn.Config(create_app(Settings(endpoints=endpoints)), port=0, log_level="warning"))
    task = asyncio.create_task(server.serve())
    await eventually(lambda: server.started or task.done(), "the console listens")
    yield f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
    server.should_exit = server.force_exit = True
    await task


class Browser:
    """Chromium, driven from another thread so that the console can answer it."""

    def __init__(self, driver, home):
        self.driver, self.home = driver, home

    async def open(self, path):
        await asyncio.to_thread(self.driver.get, self.home + path)

    async def evaluate(self, script):
        """The value of a script."""
        return await asyncio.to_thread(self.driver.execute_script, f"return {script}")

    async def wait(self, script, what):
        """Until a script's value is true."""
        async with asyncio.timeout(TIMEOUT_S):
            while not (found := await self.evaluate(script)):  # noqa: ASYNC110 - the browser can only be polled
                await asyncio.sleep(0.05)
        assert found, what
        return found

    async def click(self, selector):
        await self.wait(f"!!document.querySelector({selector!r})", selector)
        element = await asyncio.to_thread(self.driver.find_element, "css selector", selector)
        await asyncio.to_thread(element.click)

    async def type(self, selector, text):
        element = await asyncio.to_thread(self.driver.find_element, "css selector", selector)
        await asyncio.to_thread(element.send_keys, text)


@pytest.fixture
async def browser():
    """A function that opens a browser on a console."""
    options = webdriver.ChromeOptions()
    options.binary_location = CHROMIUM
    for argument in (
        "--headless=new",
        "--no-sandbox",
        "--disable-gpu",
        "--disable-dev-shm-usage",
        "--window-size=1280,900",
    ):
        options.add_argument(argument)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    service = webdriver.ChromeService(DRIVER)
    driver = await asyncio.to_thread(lambda: webdriver.Chrome(options=options, service=service))
    yield lambda home: Browser(driver, home)
    await asyncio.to_thread(driver.quit)


async def populate(endpoints, token):
    """Three runs of an experiment with their models."""
    md = AsyncMetadata(connect_async(endpoints, token=token, timeout_s=30.0))
    await md.define_type("Model")
    await md.define_type("Train", kind="execution", properties={"rate": float})
    models = []
    for number in range(3):
        async with md.execution("Train", name=f"run-{number}", properties={"rate": 0.1 * number}) as run:
            for step in range(3):
                await run.log(step, {"loss": 1.0 / (1 + step + number)})
            output = run.output("Model", name=f"model-{number}")
        models.append(output.artifact)
    return SimpleNamespace(md=md, models=models, last=run.execution)


@pytest.mark.timeout(300)
async def test_a_visitor_signs_in_browses_and_changes_only_what_the_token_allows(tmp_path, browser):
    tokens = tmp_path / "tokens.toml"
    tokens.write_text(
        "".join(
            f'[[tokens]]\nname = "{role}"\nsha256 = "{hash_token(role + "-secret")}"\nrole = "{role}"\n'
            for role in ("read", "write")
        )
    )
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start(**{"security.tokens": str(tokens)})
        await cluster.ready()
        endpoints = ",".join(f"127.0.0.1:{node.client_port}" for node in cluster.running.values())
        sample = await populate(endpoints, "write-secret")
        async with served(endpoints) as home:
            page = browser(home)

            await page.open("/runs")
            await page.type("input[name=token]", "read-secret\n")
            await page.wait("document.querySelectorAll('#rows tbody tr').length === 3", "the runs are listed")

            await page.type("#filter", "properties.rate > 0.05\n")
            await page.wait("document.querySelectorAll('#rows tbody tr').length === 2", "the filter holds")

            await page.open("/runs")
            for row in (1, 2, 3):
                await page.click(f"#rows tbody tr:nth-child({row}) input[name=runs]")
            await page.click("#compare")
            await page.wait("document.querySelector('#plots .plot')?.data?.length === 3", "three curves on one plot")

            await page.open(f"/lineage/{sample.models[0].id}")
            await page.click("g.node.execution")
            await page.wait("document.querySelector('g.node.root.execution') !== null", "the run is in the middle")

            await page.open(f"/runs/{sample.last.id}")
            await page.wait("document.querySelector('#plots .plot')?.dataset.points === '3'", "three points")
            await sample.md.log_metrics(sample.last, {"loss": [(3, 0.1)]})
            await page.wait("document.querySelector('#plots .plot')?.dataset.points === '4'", "the new point has come")

            model = f"/artifacts/{sample.models[0].id}"
            await page.open(model)
            await page.type("input[name=alias]", "production\n")
            await page.wait("document.querySelector('h1').textContent === 'Not allowed'", "a reader moves no alias")
            assert await sample.md.aliases() == {}

            await page.click("header form button")
            await page.open(model)
            await page.type("input[name=token]", "write-secret\n")
            await page.wait("document.querySelector('input[name=alias]') !== null", "signed in as a writer")
            await page.type("input[name=alias]", "production\n")
            await page.wait("document.querySelector('.alias')?.textContent === 'production'", "the alias is there")
            assert await sample.md.aliases() == {"production": sample.models[0].id}

            complaints = await asyncio.to_thread(page.driver.get_log, "browser")
            assert [each for each in complaints if "Content Security Policy" in each["message"]] == []
        await sample.md.store.close()
