"""The console as it is deployed: in many tabs, linked from other sites, behind nginx, and under a base path."""

import asyncio
import contextlib
import shutil

import httpx
import pytest

from tests.integration.console.support import BROWSER_MARKS, populate, served
from tests.support.nodes import free_addresses

pytestmark = [*BROWSER_MARKS, pytest.mark.slow]

NGINX = shutil.which("nginx")

ROWS = "document.querySelectorAll('#rows tbody tr').length"


@contextlib.asynccontextmanager
async def nginx(directory, location):
    """An nginx with one location and nothing else; yields its port."""
    if not NGINX:
        pytest.skip("nginx is not installed")
    (address,) = free_addresses(1)
    temporary = "".join(f"{each}_temp_path {each};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events {}"
        f"http {{ access_log off; {temporary} server {{ listen {address}; {location} }} }}"
    )
    process = await asyncio.create_subprocess_exec(NGINX, "-p", directory, "-c", "nginx.conf", "-e", "stderr")
    try:
        while not (directory / "nginx.pid").exists():  # written once it listens
            assert process.returncode is None
            await asyncio.sleep(0.02)
        yield int(address.rpartition(":")[2])
    finally:
        process.terminate()
        await process.wait()


async def sign_in(page, path="/runs"):
    await page.open(path)
    await page.type("input[name=token]", "write-secret\n")
    await page.wait("!!document.querySelector('header form')", "signed in")


@pytest.mark.parametrize("kind", ["tab", "window"])
async def test_nine_pages_are_open_and_live(secured, browser, kind):
    sample = await populate(secured, "write-secret")
    async with served(secured) as home:
        page = browser(home)
        await sign_in(page)
        for _ in range(8):
            await asyncio.to_thread(page.driver.switch_to.new_window, kind)
            await page.open("/runs")
        await sample.md.put_execution("Train", name="late")
        for handle in page.driver.window_handles:
            await asyncio.to_thread(page.driver.switch_to.window, handle)
            await page.wait(f"{ROWS} === 4", "the new run has come")
    await sample.md.store.close()


async def test_other_sites_and_other_consoles_leave_the_session_alone(tmp_path, secured, browser):
    sample = await populate(secured, "write-secret")
    async with served(secured) as home, served(secured) as second:
        page = browser(home)
        await sign_in(page)
        await sign_in(browser(second))
        await page.open("/runs")
        key = await page.evaluate("document.querySelector('[name=form_key]').value")
        markup = (
            f'<img src="{home}/runs"><a href="{home}/runs">runs</a><form method="post" action="{home}/sign-out">'
            f'<input name="form_key" value="{key}"><button>out</button></form>'
        )
        async with nginx(tmp_path, f"location / {{ default_type text/html; return 200 '{markup}'; }}") as port:
            wiki = browser(f"http://wiki.test:{port}")
            await wiki.open("/")
            await wiki.click("button")
            await wiki.wait("document.body.innerText.includes('another site')", "a form of another site is refused")
            await wiki.open("/")
            await wiki.click("a")
            await page.wait(f"{ROWS} === 3", "still signed in")
    await sample.md.store.close()


@pytest.mark.parametrize(
    ("host", "base", "upstream_path"),
    [("127.0.0.1", "", ""), ("lab.test", "", ""), ("lab.test", "/tools/synod", ""), ("lab.test", "/tools/synod", "/")],
    ids=["loopback", "named", "base path kept", "base path removed"],
)
async def test_everything_works_behind_a_plain_proxy_pass(tmp_path, secured, browser, *, host, base, upstream_path):
    sample = await populate(secured, "write-secret")
    async with (
        served(secured, base_path=base) as home,
        nginx(tmp_path, f"location {base}/ {{ proxy_pass {home}{upstream_path}; }}") as port,
    ):
        page = browser(f"http://{host}:{port}{base}")
        await sign_in(page, "/")
        await page.click("#rows tbody th a")
        await page.wait("document.querySelector('#plots .plot')?.dataset.points === '3'", "three points")
        await sample.md.log_metrics(sample.last, {"loss": [(3, 0.1)]})
        await page.wait("document.querySelector('#plots .plot')?.dataset.points === '4'", "the new point has come")
        await page.type("form[action$='/tag'] input[name=name]", "reviewed\n")
        await page.wait("document.querySelector('#tags')?.innerText.includes('reviewed')", "the tag is there")
        assert await page.evaluate("location.pathname") == f"{base}/runs/{sample.last.id}"

        cookies = {each["name"]: each["value"] for each in page.driver.get_cookies()}
        async with (
            httpx.AsyncClient(cookies=cookies, timeout=60, trust_env=False) as client,
            client.stream("GET", f"http://127.0.0.1:{port}{base}/live") as events,
            contextlib.aclosing(events.aiter_lines()) as lines,
        ):
            assert await anext(lines) == "retry: 2000"

        await page.click("header form button")
        await page.wait("!!document.querySelector('input[name=token]')", "signed out")
        failed = [each["message"] for each in page.driver.get_log("browser") if each["source"] == "network"]
        assert [each for each in failed if "401" not in each] == []
    await sample.md.store.close()
