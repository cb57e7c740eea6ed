"""Single sign-on in Chromium, on two console processes behind a proxy. Screenshots go to ``build/account``."""

import asyncio
import itertools
import ssl
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import httpx
import pytest
import uvicorn
from starlette.requests import Request

from deploy.drivers.base import free_ports
from deploy.security.certificates import CertificateAuthority
from replica.client.artifact_roots import RootRecord, write_root
from tests.integration.access.accounts import access_of, company, paste
from tests.integration.console.support import BROWSER_MARKS, Browser, open_chromium
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.nodes import eventually
from tests.support.oidc import oidc_provider

pytestmark = [pytest.mark.peers, *BROWSER_MARKS]

SCREENSHOTS = Path(__file__).parents[3] / "build/account"

PROBLEM = "document.querySelector('[role=alert]')?.textContent"
USER = "document.querySelector('header .user')?.textContent"

SYNOD_PROGRAM = """
import synod
with synod.start_run("pasted") as run:
    run.log_artifact("synod-ca.pem")
"""
MLFLOW_PROGRAM = """
import mlflow
client = mlflow.MlflowClient()
(run,) = client.search_runs([each.experiment_id for each in client.search_experiments()])
client.set_tag(run.info.run_id, "seen", "yes")
print(*(file.path for file in client.list_artifacts(run.info.run_id)))
"""


@asynccontextmanager
async def proxy(port, files, first, second):
    """Terminate TLS, replace `Host` and remove ``/lab``. A sign-in begins on one console and ends on the other."""
    fixed, rotation = (
        {"/lab/sign-in/oidc": first, "/lab/sign-in/oidc/callback": second},
        itertools.cycle((first, second)),
    )

    async def forward(scope, receive, send):
        request = Request(scope, receive)
        upstream = fixed.get(scope["path"]) or next(rotation)
        url = f"{upstream.removesuffix('/lab')}{scope['path'].removeprefix('/lab')}?{request.url.query}"
        headers = [(name, value) for name, value in scope["headers"] if name != b"host"]
        sent = httpx.Request(request.method, url, headers=headers, content=await request.body())
        response = await transport.handle_async_request(sent)
        await send({"type": "http.response.start", "status": response.status_code, "headers": response.headers.raw})
        await send({"type": "http.response.body", "body": await response.aread()})

    tls = {"ssl_certfile": files.certificate, "ssl_keyfile": files.key}
    server = uvicorn.Server(uvicorn.Config(forward, port=port, lifespan="off", log_level="warning", **tls))
    async with httpx.AsyncHTTPTransport(limits=httpx.Limits(max_keepalive_connections=0)) as transport:
        task = asyncio.create_task(server.serve())
        await eventually(lambda: server.started or task.done(), "the proxy listens")
        try:
            yield
        finally:
            server.should_exit = True
            await task


@asynccontextmanager
async def deployment(directory, provider):
    """Yield the cluster and a browser. The replica, the proxy and the provider each have a CA of their own."""
    (port,), files = free_ports(1), CertificateAuthority(directory / "proxy").client("proxy", hosts=["localhost"])
    url, root = f"https://localhost:{port}/lab", directory / "root"  # to a browser, another site than 127.0.0.1
    async with company(directory, provider) as site, AsyncExitStack() as stack:
        await write_root(site.admin, "teams/vision/md/", RootRecord(root.as_uri() + "/"))
        settings = site.settings | {"public_url": url, "public_ca_file": files.authority}
        options = ["--teams", *(f"--{name.replace('_', '-')}={value}" for name, value in settings.items())]
        consoles = [stack.enter_context(console_process(site.address, root, *options)).url for _ in range(2)]
        await stack.enter_async_context(proxy(port, files, *consoles))
        yield site, Browser(stack.enter_context(open_chromium("--ignore-certificate-errors")), url)


async def screenshot(page, name):
    SCREENSHOTS.mkdir(parents=True, exist_ok=True)
    await asyncio.to_thread(page.driver.save_screenshot, SCREENSHOTS / f"{name}.png")


async def sign_in(page, *, wrong_state=False):
    await page.click("#single-sign-on")
    await page.wait("!!document.querySelector('input[name=sub]')", "the provider's page")
    if wrong_state:
        await page.evaluate("document.forms[0].action = location.href.replace(/state=\\w+/, '$&0')")
    await page.type("input[name=sub]", "1\n")


async def sign_out(page):
    await page.click("header form button")
    await page.wait("!!document.querySelector('#single-sign-on')", "signed out")


async def check_refusals(site, page, provider):
    async def refusal(**options):
        await sign_in(page, **options)
        return (await page.wait(f"{PROBLEM} || {USER}", "the outcome")).lower()

    await page.open("/account")
    for claim in ("iss", "aud", "nonce"):
        provider.wrong_claims = {claim: provider.issuer + "/other"}
        assert f"'{claim}'" in await refusal()
    provider.wrong_claims, provider.wrong_signature = {}, True
    assert "signature" in await refusal()
    provider.wrong_signature = False
    assert "did not begin in this browser" in await refusal(wrong_state=True)
    await screenshot(page, "refused")
    assert {user.name for user in (await site.admin.auth.describe()).users} == {"ann", "root"}


async def check_lines(page, home, synod_lines, mlflow_lines):
    context = ssl.create_default_context(cafile=home / "proxy/authority.pem")
    async with httpx.AsyncClient(verify=context, trust_env=False, timeout=60) as client:
        (home / "synod-ca.pem").write_text((await client.get(f"{page.home}/account/synod-ca.pem")).text)
    await asyncio.to_thread(run_script, sys.executable, SYNOD_PROGRAM, "", cwd=home, **paste(synod_lines, home))
    variables = paste(mlflow_lines, home)
    uri = variables.pop("MLFLOW_TRACKING_URI")
    listed = await asyncio.to_thread(run_script, mlflow_python(), MLFLOW_PROGRAM, uri, cwd=home, **variables)
    assert "synod-ca.pem" in listed.split()


async def check_block(site, page):
    await site.admin.auth.block("ada@example.org")
    await page.open("/account")
    await sign_in(page)
    await page.wait(f"{PROBLEM}?.includes('has blocked')", "the refusal")
    await screenshot(page, "blocked")


async def check_local_user(page):
    await page.type("[name=user]", "ann")
    await page.type("[name=password]", "secret\n")
    await page.click("header .user")
    for name, text in (("password", "secret"), ("new", "her own"), ("repeated", "her own\n")):
        await page.type(f"#password [name={name}]", text)
    await page.wait("document.body.innerText.includes('Your password is changed')", "the new password")
    assert "fewer than 8 characters" in await page.evaluate(PROBLEM)
    await screenshot(page, "local-user")


async def test_a_new_person_signs_in_and_connects_both_clients(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.cluster.auth_client.CATCH_UP_TIMEOUT_S", 60.0)  # for a slow machine
    with oidc_provider(tmp_path / "provider") as provider:
        provider.set_user("1", email="ada@example.org", groups=["leads", "ml-speech"])
        async with deployment(tmp_path, provider) as (site, page):
            await check_refusals(site, page, provider)

            provider.wrong_claims = {"groups": None, "email": None}  # from here on, only userinfo has them
            await page.open("/t/vision/account")
            await sign_in(page)
            assert await page.wait(f"{PROBLEM} || {USER}", "signed in") == "sso:ada@example.org"
            assert await page.evaluate("location.href") == f"{page.home}/t/vision/account"
            (cookie,) = await asyncio.to_thread(page.driver.get_cookies)
            assert (cookie["secure"], cookie["httpOnly"], cookie["path"]) == (True, True, "/lab")
            await page.click("[name=role]")
            await page.type("#new-token [name=name]", "laptop\n")
            token, *lines = [
                await page.wait(f"document.getElementById('{name}')?.textContent", name)
                for name in ("token", "synod-lines", "mlflow-lines")
            ]
            await page.click("[data-copies=token]")
            await page.wait("document.body.innerText.includes('Copied')", "the clipboard")
            await screenshot(page, "new-token")
            await sign_out(page)
            assert await access_of(site, token) == "maintain"
            await check_lines(page, tmp_path, *lines)

            provider.rotate_key()
            assert "/userinfo" in provider.requests
            await page.open("/account")
            await sign_in(page)
            assert await page.wait(f"{PROBLEM} || {USER}", "signed in") == "sso:ada@example.org"
            await screenshot(page, "account")
            await page.click("#tokens button")
            await page.wait("document.body.innerText.includes('You have no tokens')", "the revocation")
            assert await access_of(site, token) == "invalid"
            await check_block(site, page)

            provider.is_down = True
            await check_local_user(page)
            log = await asyncio.to_thread(page.driver.get_log, "browser")
            assert [entry for entry in log if entry["source"] == "javascript"] == []
