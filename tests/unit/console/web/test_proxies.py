"""The base path, the session cookie, and forms behind a proxy that replaces `Host`."""

import html
import re

import pytest

from replica.client.errors import InvalidArgument
from synod.console import Settings, create_app
from tests.unit.console.editing.actions_support import form_key, model
from tests.unit.console.pages.pages_support import experiment

pytestmark = pytest.mark.heavy

under_base_path = pytest.mark.parametrize("console", [{"base_path": "tools/synod/"}], indirect=True, ids=["base"])


@under_base_path
async def test_every_url_of_every_page_is_under_the_base_path(console):
    await experiment(console.md)
    await console.md.publish(await console.md.draft("model", "classifier"))
    pending, seen = ["/tools/synod/runs", "/tools/synod/sign-in", "/tools/synod/compare"], set()
    while pending:
        url = pending.pop()
        shape = re.sub(r"\d+|\?.*", "", url)
        if shape in seen or shape.endswith("/plotly.js"):
            continue
        seen.add(shape)
        page = await console.get(url)
        assert page.status_code == 200, url
        for attribute, value in re.findall(
            r' (href|src|(?:form)?action|data-live|data-source)="([^"#?][^"]*)"', page.text
        ):
            assert value.startswith("/tools/synod/"), (url, value)
            if not attribute.endswith("action"):
                pending.append(html.unescape(value))
    assert len(seen) > 15


@under_base_path
@pytest.mark.parametrize("kept", ["", "/tools/synod"])
async def test_redirects_and_the_cookie_name_the_base_path(console, kept):
    made = await model(console)
    for path, target in (("/", "/runs"), ("/audit/?a=1", "/audit?a=1"), (f"/runs/{made.id}", f"/artifacts/{made.id}")):
        assert (await console.get(kept + path)).headers["location"] == "/tools/synod" + target
    page = await console.get(f"{kept}/artifacts/{made.id}")
    cookie = page.headers["set-cookie"]
    assert "Path=/tools/synod;" in cookie
    response = await console.post(
        f"{kept}/change/{made.id}/archive",
        data={"form_key": re.search(r'name="form_key" value="(\w+)"', page.text)[1]},
        headers={"cookie": cookie.partition(";")[0], "referer": "http://lab/tools/synod/artifacts?rows=5"},
    )
    assert response.headers["location"] == "/tools/synod/artifacts?rows=5"


@pytest.mark.parametrize("path", ["/runs", "/account", "/static/x", "/a/../b", "/a b", "http://lab/s", "/a//b", '/"'])
def test_an_unusable_base_path_is_rejected(path):
    with pytest.raises(InvalidArgument, match="base path"):
        create_app(Settings(endpoints="127.0.0.1:1", base_path=path))


async def test_the_cookie_is_sent_with_links_from_other_sites_and_set_once(console):
    assert "SameSite=lax" in (await console.get("/runs")).headers["set-cookie"]
    assert "set-cookie" not in (await console.get("/runs")).headers


@pytest.mark.parametrize("console", [{"allowed_hosts": ("lab.example",)}], indirect=True, ids=["allowed"])
@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"origin": "https://any.example", "sec-fetch-site": "same-origin"}, 303),
        ({"origin": "http://lab.example:8080"}, 303),
        ({"origin": "http://rebound.example"}, 403),
        ({"origin": "http://lab.example:9", "sec-fetch-site": "same-site"}, 403),
    ],
)
async def test_an_anonymous_form_behind_a_proxy_needs_a_known_origin(console, headers, status):
    made = await model(console)
    key = await form_key(console, f"/artifacts/{made.id}")
    url = f"/change/{made.id}/archive"
    assert (await console.post(url, data={}, headers=headers)).status_code == 403
    assert (await console.post(url, data={"form_key": key}, headers=headers)).status_code == status


async def test_a_sign_in_through_an_https_proxy_sets_a_secure_cookie(console):
    data = {"form_key": await form_key(console, "/sign-in"), "token": "t"}
    response = await console.post("/sign-in", data=data, headers={"origin": "https://lab.example"})
    assert "Secure" in response.headers["set-cookie"]


async def test_a_route_without_a_csrf_token_accepts_no_other_origin(console):
    assert (await console.post("/runs", headers={"origin": "http://127.0.0.1:9"})).status_code == 403
