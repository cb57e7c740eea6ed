"""Fixtures of the browser tests: Chromium, and a cluster that requires tokens."""

import asyncio
import shutil

import pytest

from replica.node.clients.access import hash_token
from tests.support.nodes import nodes


@pytest.fixture(scope="module")
def chromium():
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
    ):
        options.add_argument(argument)
    options.page_load_strategy = "eager"  # tests wait for what they need, and a busy machine loads Plotly slowly
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    with webdriver.Chrome(options=options, service=webdriver.ChromeService(driver)) as opened:
        yield opened


@pytest.fixture
async def browser(chromium):
    """A function that opens a browser on a console."""
    from tests.integration.console.support import Browser

    def reset():
        previous = chromium.window_handles
        chromium.switch_to.new_window("tab")
        fresh = chromium.current_window_handle
        for handle in previous:
            chromium.switch_to.window(handle)
            chromium.close()
        chromium.switch_to.window(fresh)
        chromium.execute_cdp_cmd("Network.clearBrowserCookies", {})
        chromium.get_log("browser")

    yield lambda home: Browser(chromium, home)
    await asyncio.to_thread(reset)


@pytest.fixture
async def secured(tmp_path):
    """The endpoints of a cluster that accepts the tokens ``read-secret`` and ``write-secret``."""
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
        yield ",".join(f"127.0.0.1:{node.client_port}" for node in cluster.running.values())
