"""Access to MLflow's web UI and, from its page, to the API. A stand-in replaces the UI's static files."""

import re

import httpx
import pytest

from replica.client.errors import InvalidArgument
from synod.console import Settings, create_app

pytestmark = pytest.mark.heavy

HOME = "http://127.0.0.1"
API = "/ajax-api/2.0/mlflow"
OWN_PAGE = [{"sec-fetch-site": "same-origin"}, {"origin": HOME}, {"referer": f"{HOME}/mlflow-ui"}]
OTHER_PAGES = [
    {"sec-fetch-site": "cross-site"},
    {"sec-fetch-site": "same-site", "referer": f"{HOME}/"},
    {"sec-fetch-site": "same-origin", "sec-fetch-dest": "script"},
    {"origin": "null", "referer": f"{HOME}/"},
    {"origin": f"{HOME}:81"},
    {"referer": f"{HOME}.test/"},
    {},
]


@pytest.fixture
async def client(secured, tmp_path):
    build = tmp_path / "venv/lib/python3.11/site-packages/mlflow/server/js/build"
    build.mkdir(parents=True)
    (build / "index.html").write_text('<script src="static-files/main.js"></script>')
    (build / "asset-manifest.json").write_text("{}")
    (build.parent / "outside").touch()
    root, venv = str(tmp_path / "root"), str(tmp_path / "venv")
    app = create_app(Settings(endpoints=secured, artifacts=root, mlflow_ui=venv, timeout_s=60))
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url=HOME) as opened,
    ):
        yield opened


async def submit(client, path, **fields):
    form_key = re.search(r'name="form_key" value="(\w+)"', (await client.get("/sign-in")).text)[1]
    assert (await client.post(path, data={"form_key": form_key, **fields})).status_code == 303


async def statuses(client, headers):
    """Return the statuses of two reads and a write."""
    query = {"query": '{mlflowGetExperiment(input:{experimentId:"0"}){experiment{name}}}'}
    return [
        (await client.get(f"{API}/experiments/search", headers=headers)).status_code,
        (await client.post("/graphql", json=query, headers=headers)).status_code,
        (await client.post(f"{API}/runs/create", json={"experiment_id": "0"}, headers=headers)).status_code,
    ]


async def test_only_the_consoles_own_page_acts_with_the_visitors_rights(client):
    for token, expected in (("write-secret", [200] * 3), ("read-secret", [200, 200, 403])):
        await submit(client, "/sign-in", token=token)
        for headers in OWN_PAGE:
            assert await statuses(client, headers) == expected, headers
        for headers in OTHER_PAGES:
            assert set(await statuses(client, headers)) <= {401, 403}, headers
        await submit(client, "/sign-out")
        assert await statuses(client, OWN_PAGE[0]) == [401] * 3


async def test_a_reader_learns_that_the_store_does_not_exist_yet(client):
    form_key = re.search(r'name="form_key" value="(\w+)"', (await client.get("/sign-in")).text)[1]
    page = await client.post("/sign-in", data={"form_key": form_key, "token": "read-secret"})
    call = await client.get(f"{API}/experiments/search", headers={"authorization": "Bearer read-secret"})
    assert "no metadata store" in call.json()["message"]
    assert "no metadata store" in page.text


async def test_the_ui_needs_a_sign_in_and_guards_its_previews(client):
    link = "/mlflow-link?route=/models/a%2520b%3Fx=1"
    assert [(await client.get(path)).status_code for path in ("/mlflow-ui", link)] == [401, 401]
    await submit(client, "/sign-in", token="write-secret")
    assert (await client.get(link)).headers["location"] == "/mlflow-ui#/models/a%20b?x=1"
    assert 'href="/mlflow-ui"' in (await client.get("/runs")).text
    scripts = re.findall(r'src="(.*?)"', (await client.get("/mlflow-ui")).text)
    assert (scripts[0], scripts[-1]) == ("static/mlflow-previews.js", "static-files/main.js")
    preview = await client.get("/mlflow-ui/preview")
    assert preview.headers["content-security-policy"].startswith("sandbox allow-scripts;")
    assert (await client.get("/static-files/asset-manifest.json")).json() == {}
    assert (await client.get("/static-files/%2e%2e/outside")).status_code == 404


def test_a_directory_without_the_ui_is_refused_at_the_start(tmp_path):
    with pytest.raises(InvalidArgument, match=r"web UI is not in .* install it here"):
        create_app(Settings(endpoints="memory:", artifacts=str(tmp_path), mlflow_ui=str(tmp_path)))
