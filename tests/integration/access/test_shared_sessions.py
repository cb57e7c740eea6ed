"""Consoles that share a cookie key: a browser may reach any of them, and signing out holds on all."""

import re
import time
from contextlib import AsyncExitStack
from types import SimpleNamespace

import msgspec
import pytest

from replica.access.passwords import hash_token
from replica.client import InvalidArgument, connect_async
from synod.console import Settings, create_app
from synod.console.auth.key_file import KeyFile
from synod.console.auth.sessions import SHARED_LIFETIME_S, Sessions
from synod.metadata import AsyncMetadata
from tests.integration.access.support import add_team, console_client, post_form, stand_in_ui
from tests.support.nodes import free_addresses, nodes
from tests.support.releases import imitate_release

pytestmark = pytest.mark.heavy

OLD, NEW = "o" * 32, "n" * 32
PASSWORD, READER = {"user": "ann", "password": "secret"}, {"token": "reader"}


@pytest.fixture
async def site(tmp_path, request, monkeypatch):
    """Two consoles with one cookie jar, on a cluster that only its token file closes."""
    (tmp_path / "tokens.toml").write_text(
        "".join(
            f'[[tokens]]\nname = "{name}"\nsha256 = "{hash_token(name)}"\nrole = "{role}"\n'
            for name, role in (("admin", "admin"), ("reader", "read"))
        )
    )
    (keys := tmp_path / "cookie.key").write_text(OLD + "\n")
    if hasattr(request, "param"):
        imitate_release(monkeypatch, request.param)
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(nodes(tmp_path, 1, security__tokens=str(tmp_path / "tokens.toml")))
        await cluster.start()
        await cluster.ready()
        address = cluster.members[1][1]
        admin = await stack.enter_async_context(connect_async(address, token="admin", timeout_s=60))
        await add_team(admin, "vision", "ann")
        options = {"cookie_key_file": str(keys), "teams": True}
        first, second = [await stack.enter_async_context(console_client(address, tmp_path, **options)) for _ in "12"]
        second.base_url, second.cookies.jar = "http://127.0.0.1:8401", first.cookies.jar
        yield SimpleNamespace(cluster=cluster, admin=admin, first=first, second=second, keys=keys)


async def statuses(site, **options):
    paths = ("/", "/t/vision/runs", "/t/vision/live.json", "/cluster")
    return {(await client.get(path, **options)).status_code for client in (site.first, site.second) for path in paths}


def form_key(page):
    return re.search(r'name="form_key" value="(\w+)"', page.text)[1]


def copy_cookie(client):
    ((name, value),) = client.cookies.items()
    return {"cookie": f"{name}={value}"}


@pytest.mark.parametrize("credential", [PASSWORD, READER], ids=["password", "read-only token"])
async def test_signing_out_ends_a_copy_of_the_cookie_on_every_console_and_no_other_session(site, credential):
    await post_form(site.first, "/sign-in", credential)
    other = copy_cookie(site.first)
    site.first.cookies.clear()
    form = {"form_key": form_key(await site.first.get("/sign-in")), **credential}
    assert (await site.second.post("/sign-in", data=form)).is_redirect
    copy = copy_cookie(site.first)
    assert await statuses(site) == {200}
    content = KeyFile(str(site.keys)).decrypt(copy["cookie"].partition("=")[2], 600)
    assert b"Basic" not in content

    assert (await post_form(site.first, "/sign-out", {})).is_redirect
    assert copy_cookie(site.first) != copy
    assert await statuses(site, headers=copy) == {401}
    assert (await site.second.get("/t/vision/runs", headers=other)).status_code == 200


@pytest.mark.parametrize("sender", ["form", "MLflow's UI"])
async def test_a_copy_of_the_cookie_changes_nothing_after_signing_out(site, sender, tmp_path):
    md = AsyncMetadata(site.admin, prefix="teams/vision/md/")
    version = await md.draft("model", "net")
    options = {"cookie_key_file": str(site.keys), "teams": True, "mlflow_ui": str(stand_in_ui(tmp_path / "ui"))}
    await post_form(site.first, "/sign-in", PASSWORD)
    copy = copy_cookie(site.first) | {"sec-fetch-site": "same-origin"}
    async with console_client(site.admin.url, tmp_path, **options) as other:
        key = form_key(await other.get(f"/t/vision/artifacts/{version.id}", headers=copy))

        def change(name):
            if sender == "form":
                fields = {"form_key": key, "name": name, "value": "v"}
                return other.post(f"/t/vision/change/{version.id}/tag", data=fields, headers=copy)
            return other.post("/t/vision/ajax-api/2.0/mlflow/experiments/create", json={"name": name}, headers=copy)

        assert not (await change("before")).is_error
        await post_form(site.first, "/sign-out", {})
        revision = await md.revision()
        assert (await change("after")).status_code == 401
    assert await md.revision() == revision


async def test_signing_out_ends_an_event_stream_on_another_console(site, monkeypatch):
    async def changes(*_arguments):
        yield "event: change 1"
        await post_form(site.first, "/sign-out", {})
        yield "event: change 2"

    monkeypatch.setattr("synod.console.stores.live_updates.stream", changes)
    await post_form(site.first, "/sign-in", PASSWORD)
    assert (await site.second.get("/t/vision/live")).text == "event: change 1"


async def test_forms_and_sessions_outlast_a_rotation_of_the_key_and_end_with_it(site, caplog):
    async def status(**options):
        return (await site.second.get("/t/vision/runs", **options)).status_code

    md = AsyncMetadata(site.admin, prefix="teams/vision/md/")
    version = await md.draft("model", "net")
    await post_form(site.first, "/sign-in", PASSWORD)
    tag = {"form_key": form_key(await site.first.get(f"/t/vision/artifacts/{version.id}")), "name": "k", "value": "v"}
    keys = KeyFile(str(site.keys))
    site.keys.write_text(f"{NEW}\n{OLD}\n")
    assert (await site.second.post(f"/t/vision/change/{version.id}/tag", data=tag)).is_redirect
    assert await md.tags(version.id) == {"k": "v"}
    for forged in (copy_cookie(site.first)["cookie"][:-4] + "AAAA", copy_cookie(site.first)["cookie"] + "\xe9"):
        assert await status(headers={"cookie": forged.encode("latin-1")}) == 401
    site.keys.write_text("short")
    assert (await status(), "keeping the previous cookie keys" in caplog.text) == (200, True)
    name, _, cookie = copy_cookie(site.first)["cookie"].partition("=")
    for age_s, expected in ((600, 200), (SHARED_LIFETIME_S + 1, 401)):
        aged = keys._fernet.encrypt_at_time(keys.decrypt(cookie, 600), int(time.time()) - age_s)
        assert await status(headers={"cookie": f"{name}={aged.decode().rstrip('=')}"}) == expected
    site.keys.write_text(NEW)
    assert await status() == 401


async def test_a_new_password_ends_the_session(site):
    await post_form(site.first, "/sign-in", PASSWORD)
    await site.admin.auth.set_password("ann", "another")
    assert (await site.second.get("/t/vision/runs")).status_code == 401
    assert (await post_form(site.second, "/sign-out", {})).is_redirect


async def test_a_users_token_in_place_of_the_password_signs_in_until_it_is_revoked(site):
    async with connect_async(site.admin.url, user="ann", password="secret", timeout_s=60) as ann:
        token = await ann.auth.create_own_token("laptop")
        assert (await post_form(site.first, "/sign-in", {"user": "ann", "password": token})).is_redirect
        assert (await site.second.get("/t/vision/runs")).status_code == 200
        await ann.auth.revoke_own_token("laptop")
    assert (await site.second.get("/t/vision/runs")).status_code == 401


async def test_a_sign_out_that_the_cluster_misses_says_so(site):
    await post_form(site.first, "/sign-in", READER)
    async with console_client(
        free_addresses(1)[0], site.keys.parent, cookie_key_file=str(site.keys), timeout_s=0.05
    ) as cut_off:
        cut_off.cookies.jar, before = site.first.cookies.jar, copy_cookie(site.first)
        response = await post_form(cut_off, "/sign-out", {})
    assert (response.status_code, "a copy of its cookie" in response.text) == (503, True)
    assert copy_cookie(site.first) != before


@pytest.mark.parametrize("site", [3], indirect=True, ids=["level 3"])
async def test_below_its_feature_level_a_session_stays_with_its_console(site, caplog):
    await post_form(site.first, "/sign-in", PASSWORD)
    assert [(await client.get("/t/vision/runs")).status_code for client in (site.first, site.second)] == [200, 401]
    assert "holds only at this console" in caplog.text


@pytest.mark.parametrize("site", [4], indirect=True, ids=["level 4"])
async def test_sessions_work_at_feature_level_4(site):
    await post_form(site.first, "/sign-in", PASSWORD)
    copy = copy_cookie(site.first)
    content = KeyFile(str(site.keys)).decrypt(copy["cookie"].partition("=")[2], 600)
    assert msgspec.msgpack.decode(content, type=tuple[str, str])  # as that release's consoles read it
    assert await statuses(site) == {200}
    assert "needs feature level 5" in (await site.first.get("/account")).text
    assert (await post_form(site.second, "/sign-out", {})).is_redirect
    assert await statuses(site, headers=copy) == {401}


@pytest.mark.parametrize("content", [None, "", "short", f"{OLD}\nshort"])
def test_an_unusable_key_is_refused_at_the_start(tmp_path, content):
    if content is not None:
        (tmp_path / "key").write_text(content)
    with pytest.raises(InvalidArgument, match="cannot use the cookie key file"):
        create_app(Settings(endpoints="memory:", cookie_key_file=str(tmp_path / "key")))


async def test_a_session_without_a_cookie_key_ends_after_12_hours_however_much_it_is_used(monkeypatch):
    sessions, began = Sessions(None), time.time()
    cookie = (await sessions.begin("token", None)).cookie
    for age_s, token in ((60, "token"), (SHARED_LIFETIME_S - 600, "token"), (SHARED_LIFETIME_S + 600, None)):
        monkeypatch.setattr(time, "time", lambda age_s=age_s: began + age_s)
        assert sessions.find(cookie).token == token
