"""The console's side of single sign-on, without a browser."""

import asyncio
import threading

import httpx
import pytest

from replica.client import InvalidArgument
from synod.console import Settings, create_app
from tests.integration.access.accounts import access_of, company, credential_of, text_of
from tests.integration.access.support import console_client, post_form
from tests.support.nodes import eventually
from tests.support.oidc import oidc_provider


@pytest.fixture
def provider(tmp_path):
    with oidc_provider(tmp_path / "provider") as provider:
        provider.set_user("1", email="ada@example.org", groups=["leads"])
        yield provider


@pytest.fixture
async def site(tmp_path, provider):
    async with company(tmp_path, provider) as site:
        site.console = lambda **settings: console_client(site.address, tmp_path, teams=True, **site.settings | settings)
        yield site


async def callback_url(client, provider, next_path="/"):
    begun = await client.get("/sign-in/oidc", params={"next": next_path})
    return httpx.URL(provider.authorize(begun.headers["location"], "1"))


def problem_of(page):
    assert page.is_error
    return text_of(page, 'role="alert"')


@pytest.mark.heavy
async def test_signing_out_revokes_the_login_and_keeps_the_tokens_on_every_kind_of_console(site, provider):
    files = site.ca.client("console")
    kinds = {
        "shared": {},
        "local": {"cookie_key_file": ""},
        "certificate": {"tls_certificate": str(files.certificate), "tls_key": str(files.key)},
    }
    for name, settings in kinds.items():
        async with site.console(**settings) as client:
            assert (await provider.sign_in(client, "1")).is_redirect
            assert 'type="password"' not in (await client.get("/account")).text
            login, page = credential_of(client), await post_form(client, "/account/tokens", {"name": name})
            assert await access_of(site, login) == "maintain"
            assert (await post_form(client, "/sign-out", {})).is_redirect
            assert [await access_of(site, each) for each in (login, text_of(page, 'id="token"'))] == [
                "invalid",
                "write",
            ]


async def test_a_code_works_once_and_only_in_the_browser_that_asked_for_it(site, provider):
    async with site.console() as client, site.console() as other:
        back, others = await callback_url(client, provider), await callback_url(other, provider)
        assert "did not begin in this browser" in problem_of(await other.get(back))
        assert "verifier" in problem_of(await other.get(others.copy_set_param("code", back.params["code"])))
        for state in ("", "é", back.params["state"][:-1]):
            assert "did not begin" in problem_of(await client.get(back.copy_set_param("state", state)))
        accepted = await client.get(back)
        assert accepted.is_redirect
        assert "invalid_grant" in problem_of(await other.get(back, headers=accepted.request.headers))
        for name in ("iss", "error"):
            url = (await callback_url(other, provider)).copy_set_param(name, "<other>")
            assert ("issuer" if name == "iss" else "<other>") in problem_of(await other.get(url))
        assert (await other.get("/account")).status_code == 401


@pytest.mark.heavy
async def test_each_tab_returns_to_its_own_page_within_the_console(site, provider):
    targets = {"/t/vision/runs?filter=a%20b&x=1;2": None, "//other.test/": "/runs", "/" + "x" * 5000: "/runs"}
    async with site.console() as client:
        tabs = {path: await callback_url(client, provider, path) for path in targets}
        for path, url in tabs.items():
            assert (await client.get(url)).headers["location"] == (targets[path] or path)


@pytest.mark.heavy
async def test_local_users_and_sessions_do_not_depend_on_the_provider(site, provider, monkeypatch):
    async with site.console() as ada, site.console() as ann:
        assert "/.well-known/openid-configuration" not in provider.requests
        await provider.sign_in(ada, "1")
        provider.is_down = True
        assert "HTTP 503" in problem_of(await ann.get("/sign-in/oidc"))
        assert (await ada.get("/t/vision/runs")).status_code == 200

        hanging, released = threading.Event(), threading.Event()

        def hang(*_arguments, **_options):
            hanging.set()
            released.wait()
            raise ConnectionResetError

        monkeypatch.setattr("requests.Session.get", hang)
        waiting = asyncio.gather(*(ann.get("/sign-in/oidc") for _ in range(40)))  # more than asyncio has threads
        try:
            await eventually(hanging.is_set, "the provider hangs")
            assert (await post_form(ann, "/sign-in", {"user": "ann", "password": "secret"})).is_redirect
            form = {"password": "secret", "new": "new", "repeated": "new"}
            assert (await post_form(ann, "/account/password", form)).is_redirect
        finally:
            released.set()
        assert {response.status_code for response in await waiting} == {503}


@pytest.mark.heavy
async def test_a_misconfiguration_is_named_and_its_repair_needs_no_restart(site, provider, tmp_path):
    async with site.console(oidc_ca_file="") as client:
        assert "--oidc-ca-file" in problem_of(await client.get("/sign-in/oidc"))
    async with site.console() as client:
        for field, expected in (("issuer", "must match exactly"), ("token_endpoint", "not https")):
            provider.metadata = {field: "ftp://127.0.0.1"}
            assert expected in problem_of(await client.get("/sign-in/oidc"))
        provider.metadata = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
        provider.client_secret = "renewed"
        assert "invalid_client" in problem_of(await provider.sign_in(client, "1"))
        (tmp_path / "client.secret").write_text("renewed")
        assert "group" in problem_of(await provider.sign_in(client, "in no team"))
        assert (await provider.sign_in(client, "1")).is_redirect


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"oidc_issuer": ""}, "needs both"),
        ({"oidc_client_id": ""}, "needs both"),
        ({"oidc_issuer": "http://id.test"}, "https"),
        ({"oidc_scopes": "openid,email"}, "with spaces"),
        ({"oidc_client_auth": "post"}, "must be one of"),
        ({"oidc_client_secret_file": "absent"}, "cannot read"),
        ({"oidc_ca_file": __file__}, "no certificate"),
        ({"public_ca_file": "absent"}, "cannot read"),
        ({"public_url": "ml.test"}, "--public-url"),
        ({"public_url": "https://ml.test/a", "base_path": "/b"}, "disagree"),
    ],
)
def test_unusable_settings_are_refused_at_the_start(settings, message):
    valid = {"endpoints": "memory:", "oidc_issuer": "https://id.test", "oidc_client_id": "synod"}
    with pytest.raises(InvalidArgument, match=message):
        create_app(Settings(**valid | settings))


@pytest.mark.heavy
@pytest.mark.parametrize("decodes", [True, False])
async def test_a_secret_with_reserved_characters_works_whether_or_not_the_provider_decodes_it(
    site, provider, tmp_path, decodes
):
    provider.client_secret, provider.decodes_secret = "a+b/c%41 d=", decodes
    (tmp_path / "client.secret").write_text(provider.client_secret)
    async with site.console() as client:
        for _ in range(2):
            assert (await provider.sign_in(client, "1")).is_redirect
        assert provider.requests.count("/oauth2/token") == (2 if decodes else 3)
        provider.client_secret = "another"
        assert "invalid_client" in problem_of(await provider.sign_in(client, "1"))


@pytest.mark.heavy
async def test_the_secret_can_be_forced_into_the_body(site, provider):
    provider.auth_methods = {"client_secret_post"}
    async with site.console() as client:
        assert "--oidc-client-auth client_secret_post" in problem_of(await provider.sign_in(client, "1"))
    async with site.console(oidc_client_auth="client_secret_post") as client:
        assert (await provider.sign_in(client, "1")).is_redirect


@pytest.mark.heavy
async def test_a_sign_in_outlasts_the_timeout_of_pages_when_the_provider_is_slow(site, provider):
    provider.wrong_claims, provider.delays_s = {"groups": None}, {"/userinfo": 4.0}
    async with site.console(timeout_s=3) as client:
        tokens = await asyncio.to_thread(provider.tokens, "1")
        login = await client.app.state.callers.login_oidc(tokens["id_token"], "nonce", 600, tokens["access_token"])
    assert await access_of(site, login) == "maintain"


@pytest.mark.heavy
async def test_the_account_page_warns_of_a_short_password(site):
    async with site.console() as client:
        await post_form(client, "/sign-in", {"user": "ann", "password": "secret"})
        for old, new, warns in (("secret", "1234567", True), ("1234567", "12345678", False)):
            changed = await post_form(client, "/account/password", {"password": old, "new": new, "repeated": new})
            page = await client.get(changed.headers["location"])
            assert ("is changed" in page.text, 'id="short-password"' in page.text) == (True, warns)
