"""A console on a port, a browser that visits it, and runs to look at."""

import asyncio
import contextlib
import shutil
from types import SimpleNamespace

import pytest
import uvicorn

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.console.web.coalescing import CoalescingProtocol
from synod.metadata import AsyncMetadata
from tests.support.nodes import eventually

BROWSER_MARKS = [
    pytest.mark.timeout(900),
    # Selenium 4 opens sockets that it leaves to the garbage collector.
    pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning"),
]

TIMEOUT_S = 300.0


@contextlib.asynccontextmanager
async def served(endpoints, **settings):
    """A console that listens; yields its address."""
    app = create_app(Settings(endpoints=endpoints, timeout_s=30.0, **settings))
    config = uvicorn.Config(app, port=0, http=CoalescingProtocol, log_level="warning", timeout_graceful_shutdown=5)
    server = uvicorn.Server(config)
    task = asyncio.create_task(server.serve())
    await eventually(lambda: server.started or task.done(), "the console listens")
    try:
        yield f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
    finally:
        server.should_exit = True
        await task


@contextlib.contextmanager
def open_chromium(*arguments):
    webdriver = pytest.importorskip("selenium.webdriver")
    program, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if not (program and driver):
        pytest.skip("needs chromium and chromedriver: run `make peers`")
    options = webdriver.ChromeOptions()
    options.binary_location = program
    for argument in (
        "--headless=new",
        "--no-sandbox",
        "--disable-gpu",
        "--disable-dev-shm-usage",
        "--window-size=1280,900",
        "--no-proxy-server",
        "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
        "--disable-background-networking",
        "--disable-component-update",
        *arguments,
    ):
        options.add_argument(argument)
    options.page_load_strategy = "eager"  # tests wait for what they need, and a busy machine loads Plotly slowly
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    with webdriver.Chrome(options=options, service=webdriver.ChromeService(driver)) as opened:
        yield opened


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
        """Wait until the page has loaded and a script's value is true, and return the value."""
        from selenium.common import WebDriverException

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                while True:
                    with contextlib.suppress(WebDriverException):  # a navigation or a busy page aborts the script
                        if value := await self.evaluate(f"document.readyState === 'complete' && ({script})"):
                            return value
                    await asyncio.sleep(0.05)
        address, text = await self.evaluate("[location.href, document.body.innerText]")
        raise AssertionError(f"timed out waiting for: {what}. {address} shows:\n{text}")

    async def click(self, selector):
        """Click an element. If that navigates, wait for the new page before `open`: either could win."""
        await self._interact(selector, lambda element: element.click())

    async def type(self, selector, text):
        await self._interact(selector, lambda element: element.send_keys(text))

    async def _interact(self, selector, action):
        from selenium.common import NoSuchElementException, StaleElementReferenceException

        while True:
            await self.wait(f"!!document.querySelector({selector!r})", selector)
            # A live update may replace the element at any time.
            with contextlib.suppress(NoSuchElementException, StaleElementReferenceException):
                element = await asyncio.to_thread(self.driver.find_element, "css selector", selector)
                return await asyncio.to_thread(action, element)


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
