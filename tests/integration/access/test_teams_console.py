"""One console for all teams, and the names that its changes get in the audit log."""

import asyncio
import hashlib
import re
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.msgpack import encode

import synod
from replica.access.teams import team_prefix
from replica.client import connect_async
from synod.cli import main
from synod.metadata import AsyncMetadata
from synod.metadata.objects.file_registry import Registration, Release
from synod.metadata.storage.file_paths import parse_path, prefix_tag
from synod.metadata.tracking.connections import CONNECTIONS
from tests.integration.access import rules
from tests.integration.access.support import authorization, console_client, post_form
from tests.integration.access.teams_console_support import ANN, BOB, ROOT, bearer, site
from tests.integration.console.support import served
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.mlflow_routes import API, NATIVE, Scenario
from tests.support.s3 import BUCKET, s3_server
from tests.unit.console.pages.page_budgets_support import log_media

__all__ = ["site"]

pytestmark = pytest.mark.heavy


def enter(client, team, token):
    client.base_url = client.base_url.join(f"/lab/t/{team}" if team else "/lab")
    client.headers.update(authorization(token))
    return client


async def test_a_visitor_sees_only_its_own_teams_and_stays_under_their_urls(site):
    client = enter(site.client, "", "")

    async def teams(**options):
        return re.findall(r'href="/lab/t/([\w-]+)/runs"', (await client.get("/", **options)).text)

    assert (await client.get("/")).status_code == 401
    assert await teams(headers=bearer(ROOT)) == ["vision", "vision-2"]
    signed_in = await post_form(client, "/sign-in", {"user": "ann", "password": "secret"})
    assert (await client.get(signed_in.headers["location"].removeprefix("/lab"))).headers["location"] == "/lab/"
    assert await teams() == ["vision"]
    assert (await client.get("/t/vision")).headers["location"] == "/lab/t/vision/runs"
    async with site.md.execution("synod.run", name="first", context="e"):
        pass
    urls = set(re.findall(r'(?:href|action|data-live)="(/[^"]*)"', (await client.get("/t/vision/runs")).text))
    assert {url for url in urls if not url.startswith(("/lab/t/vision/", "/lab/static/"))} == {"/lab/"}
    assert len(urls) > 10
    # Whether a team exists is not shown to those outside it.
    assert [(await client.get(f"/t/{team}/runs")).status_code for team in ("vision-2", "none")] == [403, 403]


async def test_a_url_without_a_team_or_with_a_wrong_one_says_so_and_creates_nothing(site):
    client, revision = enter(site.client, "", ROOT), await site.md.revision()
    for path, advice in (("", "add /t/TEAM"), ("/t/visoin", "synod team add visoin")):
        call = await client.post(f"{path}{API}experiments/create", json={"name": "e"})
        page = await client.get(f"{path}/runs.csv", headers=bearer(ROOT))
        assert [(each.status_code, advice in each.text) for each in (call, page)] == [(404, True)] * 2
    for team in ("Vision", "a" * 35, "a" * 100, "..%2Fvision"):
        assert (await client.get(f"/t/{team}/runs", headers=bearer(ROOT))).status_code == 404
    assert await site.md.revision() == revision


async def test_the_ids_and_paths_of_another_team_lead_nowhere_under_ones_own_url(site, tmp_path):
    client = enter(site.client, "vision", ANN)
    ours = await Scenario("ours", team_prefix("vision")).create(client)
    await ours.send(client, "POST runs/set-tag", key="note", value="classified")
    (tmp_path / "notes.txt").write_text("classified")
    await client.put(f"/api/2.0/mlflow-artifacts/artifacts/{ours.values['directory']}/old.txt", content="classified")
    async with site.md.execution("synod.run", name="classified", context="classified") as run:
        await run.log(0, {"loss": 1.0, "classified": 1.0})
        await run.log_artifact(tmp_path / "notes.txt")
        model = await run.log_model(tmp_path / "notes.txt", "m")
    (experiment,) = await site.md.contexts_of(run.id)
    ids = {"run": run.id, "model": model.id, "experiment": experiment.id, **await log_media(site.md, "classified")}
    pages = [url.format(**ids) for route, (_, url) in rules.CONSOLE.items() if route[:3] == "GET" and url != "/live"]
    reads = [route for route, needed in rules.MLFLOW.items() if needed != rules.WRITE]

    async def leaks(token, routes):
        responses = [
            await client.get(url, headers=bearer(token)) for url in pages if url not in {"/plotly.js", "/figure-frame"}
        ]
        responses += [await ours.send(client, route) for route in routes]
        assert max(response.status_code for response in responses) < 500
        return [str(response.url) for response in responses if "classified" in response.text]

    async def contents():
        items = site.admin.range(prefix=team_prefix("vision"))
        # The team's own sweeper writes these two keys on a timer.
        keys = [(item.key, item.value) async for item in items if not item.key.endswith((b"/S/mark", b"/S/lock"))]
        return keys, (site.root / ours.values["directory"] / "old.txt").read_text()

    assert len(await leaks(ANN, reads)) > 15  # which also fills the console's caches
    before = await contents()
    enter(client, "vision-2", BOB)
    assert await leaks(BOB, rules.MLFLOW) == []
    await Scenario("theirs", team_prefix("vision-2")).create(client)
    assert await leaks(BOB, rules.MLFLOW) == []
    assert await contents() == before

    revision = await site.md.revision()
    live = f"/live.json?after={revision}"
    assert (await client.get(live, headers=bearer(BOB))).json() == {"changed": False}
    await site.md.tag(run.id, {"k": "v"})
    assert (await client.get(live, headers=bearer(BOB))).json() == {"changed": False}


async def test_the_audit_log_and_model_versions_name_the_authenticated_user(site, tmp_path):
    robot = await site.admin.auth.create_token("robot", "write", prefixes=[team_prefix("vision")])
    client, md = enter(site.client, "vision", ANN), site.md

    async def last_change():
        record = [each async for each in md.audit()][-1]
        return record.action, record.actor, record.user

    await client.post(API + "registered-models/create", json={"name": "net"})
    version = {"name": "net", "source": "s3://elsewhere/net"}
    for token, name in ((ANN, "ann"), (robot, "token:robot")):
        created = await client.post(API + "model-versions/create", json=version, headers=authorization(token))
        assert created.json()["model_version"]["user_id"] == name
        assert await last_change() == ("create model version", name, name)

    await post_form(client, "/sign-in", {"user": "ann", "password": "secret"})
    await post_form(client, f"/change/{(await md.lookup('net@2')).id}/model-alias", {"alias": "best"})
    assert await last_change() == ("alias", "ann", "ann")
    assert [move.actor for move in await md.promotions("net@best")] == ["ann"]

    async with connect_async(site.address, token=await site.admin.auth.create_token("laptop", user="ann")) as store:
        native = AsyncMetadata(store, prefix=team_prefix("vision"), actor="nightly")
        await native.publish(await native.draft("model", "net", properties={"synod.author": "bob"}))
        assert await last_change() == ("publish", "nightly", "ann")
        await native.alias("net@best", await native.lookup("net@3"))
        moves = [await native.rollback("net@best"), *await md.promotions("net@best")]
    assert [move.author for move in moves] == ["ann as nightly"] * 3 + ["ann"]
    assert "<td>ann as nightly</td>" in (await client.get("/promotions", params={"name": "net@best"})).text
    found = await client.get(API + "model-versions/search")
    assert [each["user_id"] for each in found.json()["model_versions"]] == ["ann", "token:robot", "ann"]
    assert "<td>token:robot</td>" in (await client.get("/models/net")).text
    audit = (await client.get("/audit")).text
    assert 'ann <span class="type">as nightly</span> <span class="type">with token laptop' in audit


async def test_an_administrators_gc_removes_no_file_of_another_store_whatever_a_member_records(site):
    own, other = (f"stores/{prefix_tag(team_prefix(team))}" for team in ("vision", "vision-2"))
    paths = [
        f"{own}mlflow/1/{'1' * 32}/artifacts",
        f"{other}mlflow/1/{'2' * 32}/artifacts",
        f"{own}mlflow/../../{other}mlflow/./1/{'3' * 32}/artifacts",
        f"{other}unassigned/1/f-{'4' * 32}",
        f"1/{'5' * 32}/artifacts",
    ]
    files, store = [site.root / path / "weights" for path in paths], await site.md.backend.files.identity.ensure()
    async with connect_async(site.address, token=ANN, timeout_s=60) as member:
        for file in files:
            file.parent.mkdir(parents=True)
            file.write_text("content")
            uri, keys = file.as_uri(), site.md.keys
            await member.put(keys.registration(parse_path(uri)), encode(Registration(uri, store, 0, True)))
            await member.put(keys.release(parse_path(uri)), encode(Release(uri, 0)))
    report = await site.md.gc(grace_s=0)
    assert [file.resolve().exists() for file in files] == [False] + [True] * 4
    assert report.files_left["foreign"].count == 4


async def test_a_right_guess_does_not_evade_the_limit_on_wrong_passwords(site):
    client = enter(site.client, "vision", ANN)
    assert (await client.get(API + "experiments/search")).status_code == 200
    client._transport.client = ("192.0.2.1", 1)
    for password in ("one", "two", "three", "four", "secret"):
        response = await client.get(API + "experiments/search", auth=("ann", password))
    assert "too many wrong passwords" in response.text


@pytest.mark.peers
async def test_two_teams_use_mlflows_client_through_one_console(site, tmp_path):
    script = """
import mlflow, os, sys
user, other = os.environ["MLFLOW_TRACKING_USERNAME"], sys.argv[1]
mlflow.set_experiment("same name")
with mlflow.start_run() as run:
    mlflow.log_text(user, "model/weights")
client = mlflow.MlflowClient()
client.create_registered_model("net")
version = client.create_model_version("net", run.info.artifact_uri + "/model", run.info.run_id)
copy = mlflow.artifacts.download_artifacts("models:/net/1", dst_path=user)
runs = client.search_runs([run.info.experiment_id])
print("result", open(copy + "/weights").read(), version.version, version.user_id, len(runs))
try:
    mlflow.MlflowClient(other).search_experiments()
except mlflow.MlflowException as error:
    print("result", error.error_code)
"""

    def run(python):
        with console_process(site.address, site.root, "--teams") as console:
            urls = {"ann": f"{console.url}/t/vision", "bob": f"{console.url}/t/vision-2"}
            for user, other in (("ann", "bob"), ("bob", "ann")):
                login = {"MLFLOW_TRACKING_USERNAME": user, "MLFLOW_TRACKING_PASSWORD": "secret"}
                output = run_script(python, script, urls[user], urls[other], cwd=tmp_path, **login)
                assert re.findall("result (.*)", output) == [f"{user} 1 {user} 1", "PERMISSION_DENIED"]

    await asyncio.to_thread(run, mlflow_python())


async def test_a_native_client_moves_its_teams_files_through_the_console(site, tmp_path, monkeypatch):
    def run(*arguments, token=ROOT):
        result = CliRunner().invoke(main, list(arguments), env={"SYNOD_TOKEN": token}, catch_exceptions=False)
        assert result.exit_code == 0, result.output

    def train(url):
        run("md", "root", str(site.root), "--console", url)
        run("team", "add", "speech")
        run("team", "add-member", "speech", "ann")
        monkeypatch.setenv("SYNOD_PREFIX", "speech")
        monkeypatch.setenv("SYNOD_TOKEN", ANN)
        (tmp_path / "weights").write_text("content")
        try:
            with synod.start_run("run") as training:
                training.log_model(tmp_path / "weights", "net")
            return Path(synod.download("net@1")).read_text()
        finally:
            CONNECTIONS.close()

    monkeypatch.delenv("SYNOD_ARTIFACTS")
    monkeypatch.setenv("SYNOD_ENDPOINTS", site.address)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setattr("synod.metadata.storage.artifact_root._has_directory", lambda _route: False)
    async with served(site.address, artifacts=str(site.root), teams=True) as url:
        assert await asyncio.to_thread(train, url) == "content"
    (stored,) = site.root.rglob("weights")
    assert stored.relative_to(site.root).parts[1].startswith(prefix_tag(team_prefix("speech")))
    assert (await AsyncMetadata(site.admin, prefix=team_prefix("speech")).lookup("net@1")).custom[
        "synod.author"
    ] == "ann"
    for prefix, status in (("teams/speech/md/", 403), ("teams/vision-2/md/", 403), ("md/", 403), ("x/", 421)):
        query = {"prefix": prefix, "path": str(stored.relative_to(site.root))}
        assert (await site.client.get(NATIVE + "content", params=query, headers=bearer(BOB))).status_code == status


async def test_each_team_has_its_own_data_cache(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(site.root / "stores" / f"{prefix_tag(team_prefix('vision'))}data"))
    version = await site.md.publish(await site.md.draft("dataset", "t", data={"label": ["classified"]}))
    page = await enter(site.client, "vision", "").get(f"/artifacts/{version.id}/data", headers=bearer(ANN))
    assert "<td>classified</td>" in page.text
    assert list((tmp_path / "cache/teams/vision/notes").iterdir())


@pytest.mark.peers
async def test_on_s3_only_a_member_gets_presigned_urls_and_files_of_a_team(site, tmp_path, monkeypatch):
    mlflow, directory = "/api/2.0/mlflow-artifacts/", f"stores/{prefix_tag(team_prefix('vision'))}{'0' * 16}/1"
    stored, new = (f"{directory}/f-{digit * 32}/weights" for digit in "12")
    content = {"content": b"w", "params": {"path": stored, "digest": f"sha256:{hashlib.sha256(b'w').hexdigest()}"}}
    calls = [
        ("PUT", NATIVE + "content", content),
        *(("GET", NATIVE + name, {"params": {"path": stored}}) for name in ("content", "link", "status", "listing")),
        ("POST", NATIVE + "parts", {"params": {"path": new, "count": 1}}),
        ("GET", f"{mlflow}presigned/{stored}", {}),
        ("POST", f"{mlflow}mpu/create/{directory}", {"json": {"path": "large"}}),
        ("DELETE", f"{mlflow}artifacts/{stored}", {}),
    ]
    (tmp_path / "s3").mkdir()
    with ExitStack() as stack:
        url = await asyncio.to_thread(stack.enter_context, s3_server(tmp_path / "s3"))
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url})
        async with console_client(site.address, f"s3://{BUCKET}/root", teams=True) as client:
            for method, path, options in calls:
                for team, token, status in (("vision", BOB, 403), ("vision-2", BOB, 403), ("vision", ANN, 200)):
                    response = await client.request(method, f"/t/{team}{path}", headers=bearer(token), **options)
                    assert response.status_code == status, (method, path, team, response.text)
