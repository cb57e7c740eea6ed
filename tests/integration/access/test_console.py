"""Revocation and artifact confinement in the console and MLflow's API."""

import asyncio
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from replica.access.passwords import password_token
from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import FILE_TYPE
from tests.integration.access import rules
from tests.integration.access.support import add_user, authorization, console_client, post_form, sign_in_fields
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.mlflow_routes import API, FILES, READS, Scenario
from tests.support.nodes import nodes
from tests.support.s3 import s3_server

pytestmark = pytest.mark.heavy

ROOT, ANN, BOB = (password_token(name, "secret") for name in ("root", "ann", "bob"))


@pytest.fixture
async def site(tmp_path, monkeypatch):
    """The stores of ann (``a/``) and bob (``b/``), each with a console, and one artifact root."""
    root = tmp_path / "root"
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(root))
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        address = cluster.members[1][1]
        async with connect_async(address, timeout_s=60) as store:
            for name in ("root", "ann", "bob"):
                await add_user(store.auth, name, "readwrite", f"{name[0]}/")
            await store.auth.enable()
        async with (
            connect_async(address, token=ROOT, timeout_s=60) as admin,
            console_client(address, root, prefix="a/") as ann,
            console_client(address, root, prefix="b/") as bob,
        ):
            for client, token in ((ann, ANN), (bob, BOB)):
                client.headers.update(authorization(token))
                assert (await post_form(client, "/sign-in", sign_in_fields(token))).is_redirect
            yield SimpleNamespace(address=address, admin=admin, ann=ann, bob=bob, root=root)


async def upload_to_new_run(client, token):
    """Return the path of a file of a new run."""
    created = await client.post(API + "runs/create", json={"experiment_id": "0"}, headers=authorization(token))
    path = created.json()["run"]["info"]["artifact_uri"].removeprefix("mlflow-artifacts:/") + "/weights"
    (await client.put(f"{FILES}/{path}", content=b"content", headers=authorization(token))).raise_for_status()
    return path


async def test_a_prefix_reaches_only_its_own_artifacts(site, tmp_path):
    (tmp_path / "weights").write_text("content")
    async with AsyncMetadata(site.admin, prefix="b/").execution("synod.run") as run:
        await run.log_artifact(tmp_path / "weights")
    (native,) = (str(path.relative_to(site.root)) for path in site.root.rglob("weights") if path.is_file())
    paths = [native, await upload_to_new_run(site.bob, BOB), await upload_to_new_run(site.bob, ROOT)]
    assert [path.startswith("stores/") for path in paths] == [True, True, False]
    md = AsyncMetadata(site.admin, prefix="a/")
    await upload_to_new_run(site.ann, ANN)
    for path in paths:
        for verb in ("GET", "PUT", "DELETE"):
            assert (await site.ann.request(verb, f"{FILES}/{path}")).status_code == 403, (verb, path)
        for parent in Path(path).parents:
            assert (await site.ann.get(FILES, params={"path": str(parent)})).status_code == 403, parent
            assert (await site.ann.delete(f"{FILES}/{parent}/")).status_code == 403, parent
        for target, name in ((site.root / path, "weights"), (site.root, path)):  # any writer can set such a URI
            pointer = await md.put_artifact(FILE_TYPE, name="weights", uri=target.as_uri())
            assert (await site.ann.get(f"/files/{pointer.id}", params={"path": name})).status_code == 404
        assert (await site.bob.get(f"{FILES}/{path}")).text == "content"
        assert (await site.ann.get(f"{FILES}/{path}", headers=authorization(ROOT))).text == "content"
    assert (await site.bob.get(f"/files/{run.id}", params={"path": "weights"})).text == "content"


async def test_the_data_page_shows_a_prefix_only_its_own_data(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    anns, bobs = (AsyncMetadata(site.admin, prefix=prefix) for prefix in ("a/", "b/"))

    async def publish(md, name, path):
        return await md.publish(await md.draft("dataset", name, data=path, copy=False))

    async def page(client, version, **parameters):
        return (await client.get(f"/artifacts/{version.id}/data", params=parameters)).raise_for_status().text

    paths = {}
    for name, client, token in (("ann", site.ann, ANN), ("bob", site.bob, BOB)):
        paths[name] = (site.root / await upload_to_new_run(client, token)).with_name("t.csv")
        paths[name].write_text(f"id,text\n1,private to {name}\n")
    own, pointer = await publish(anns, "t", paths["ann"]), await publish(anns, "pointer", paths["bob"])
    assert "private to ann" in await page(site.ann, own)
    assert "private to bob" in await page(site.bob, await publish(bobs, "t", paths["bob"]))  # now it is cached
    texts = [await page(site.ann, each) for each in (pointer, await anns.package("p", [pointer]))]
    texts.append(await page(site.ann, own, **{"with": pointer.name}))
    assert all("outside the locations" in text and "private to bob" not in text for text in texts)


async def test_in_a_shared_root_knowing_a_directory_gives_no_access(site):
    earlier = await upload_to_new_run(site.ann, ROOT)  # only ann's own metadata says that it is hers
    async with console_client(site.address, site.root, prefix="a/", shared_artifacts=True) as client:
        client.headers.update(authorization(ANN))
        for path in (earlier, "models/net-0123456789abcdef/weights"):
            for verb in ("GET", "PUT", "DELETE"):
                assert (await client.request(verb, f"{FILES}/{path}")).status_code == 403, (verb, path)
        assert (await client.get(f"{FILES}/{earlier}", headers=authorization(ROOT))).text == "content"
        for token in (ANN, ROOT):
            assert (await client.get(f"{FILES}/{await upload_to_new_run(client, token)}")).text == "content"


async def test_one_visitors_wrong_passwords_lock_no_other_out(site):
    transport = httpx.ASGITransport(app=site.ann.app, client=("192.0.2.1", 1))
    async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as other:
        for number in range(6):
            page = await post_form(other, "/sign-in", {"user": "ann", "password": f"page {number}"})
            call = await other.get(FILES, auth=("ann", f"call {number}"))
        assert all("too many wrong passwords" in response.text for response in (page, call))
    assert (await post_form(site.ann, "/sign-in", sign_in_fields(ANN))).is_redirect


async def test_a_prefix_reads_the_uploads_of_earlier_releases_but_cannot_change_them(site):
    path = "models/net-0123456789abcdef/weights"
    (site.root / path).parent.mkdir(parents=True)
    (site.root / path).write_text("content")
    assert [(await site.ann.request(verb, f"{FILES}/{path}")).status_code for verb in ("PUT", "DELETE", "GET")] == [
        403,
        403,
        200,
    ]
    assert (await site.ann.get(FILES, params={"path": "models"})).status_code == 403


async def test_the_directory_of_a_native_run_id_belongs_to_no_prefix(site, tmp_path):
    (tmp_path / "own").write_text("content")
    async with AsyncMetadata(site.admin, prefix="a/").execution("synod.run") as run:
        await run.log_artifact(tmp_path / "own")
    directory = f"0/{run.id:032x}/artifacts"  # the first run of bob's store has it too
    await site.bob.put(f"{FILES}/{directory}/other", content=b"", headers=authorization(ROOT))
    assert [file["path"] for file in (await site.ann.get(FILES, params={"path": directory})).json()["files"]] == ["own"]
    assert [(await site.ann.get(f"{FILES}/{directory}/{name}")).status_code for name in ("own", "other")] == [200, 403]


async def test_a_permanent_deletion_removes_only_files_in_the_visitors_directories(site):
    md = AsyncMetadata(site.admin, prefix="a/")
    for token, is_kept in ((ANN, False), (ROOT, True)):
        path = await upload_to_new_run(site.ann, token)
        run_id = path.split("/")[-3]
        await site.ann.post(API + "runs/delete", json={"run_id": run_id})
        run = await MlflowStore(md, str(site.root)).runs.resolve(run_id, await md.revision())
        assert (await post_form(site.ann, f"/change/{run.id}/purge", {"confirmed": "1"})).is_success
        assert (site.root / path).exists() == is_kept


async def test_no_cache_serves_a_caller_that_has_lost_its_rights(site):
    client, auth, md = site.ann, site.admin.auth, AsyncMetadata(site.admin, prefix="a/")
    client.headers.update(authorization(ROOT))
    scenario = await Scenario("cached").create(client)
    client.headers.update(authorization(ANN))
    pages = ["/runs", f"/runs?at={await md.revision()}", "/runs.csv", "/models", "/live.json"]

    routes = [route for route in READS if rules.MLFLOW[route] == rules.READ]
    routes.remove("GET /api/synod/files/team")  # it reads a team's store, not this one

    async def statuses():
        calls = [await scenario.send(client, route) for route in routes]
        return {response.status_code for response in (*calls, *[await client.get(page) for page in pages])}

    assert await statuses() == {200}
    await auth.grant_permission("ann", "read", md.keys.layout)  # the only key that a cached response needs
    await auth.revoke_permission("ann", prefix="a/")
    assert await statuses() == {403}
    await auth.grant_permission("ann", "read", prefix="a/")
    assert await statuses() == {200}
    await auth.set_password("ann", "pässword")
    assert await statuses() == {401}
    client.auth = ("ann", "pässword")
    await post_form(client, "/sign-in", {"user": "ann", "password": "pässword"})
    assert await statuses() == {200}


async def test_a_running_console_follows_when_authentication_is_switched(site):
    async def status(token):
        return (await client.get(API + "experiments/search", headers=authorization(token))).status_code

    async with console_client(site.address, site.root, prefix="a/") as client:
        assert [(await client.get("/runs")).status_code, await status("")] == [401, 401]
        await site.admin.auth.disable()
        assert [(await client.get("/runs")).status_code, await status(""), await status(ANN)] == [200] * 3
        await site.admin.auth.enable()
        assert [(await client.get("/runs")).status_code, await status("")] == [401, 401]
        assert [await status(ANN), await status(ANN)] == [503, 200]  # MLflow's client retries that status


@pytest.mark.peers
async def test_mlflows_client_logs_in_with_a_password_and_uses_its_own_artifacts(site, tmp_path):
    script = """
import mlflow
client = mlflow.MlflowClient()
run = client.create_run("0").info
client.log_text(run.run_id, "content", "model/weights")
client.create_registered_model("net")
client.create_model_version("net", run.artifact_uri + "/model", run.run_id)
print(open(mlflow.artifacts.download_artifacts("models:/net/1", dst_path="copy") + "/weights").read())
"""

    def run(python):
        login = {"MLFLOW_TRACKING_USERNAME": "ann", "MLFLOW_TRACKING_PASSWORD": "secret"}
        with console_process(site.address, site.root, "--prefix", "a/") as console:
            return run_script(python, script, console.url, cwd=tmp_path, **login)

    assert await asyncio.to_thread(run, mlflow_python()) == "content\n"


@pytest.mark.peers
@pytest.mark.timeout(600)
async def test_presigned_transfers_obey_roles_and_prefixes(site, tmp_path_factory, monkeypatch):
    await add_user(site.admin.auth, "reader", "read", "a/")
    reader, routes = password_token("reader", "secret"), FILES.removesuffix("/artifacts")
    upload = {"path": "new", "upload_id": f"{0:032}::1", "parts": [{"part_number": 1, "etag": "1"}]}
    with ExitStack() as stack:
        url = await asyncio.to_thread(stack.enter_context, s3_server(tmp_path_factory.mktemp("s3")))
        monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url})
        async with console_client(site.address, "s3://models", prefix="a/") as client:
            own, other = await upload_to_new_run(client, ANN), "stores/other/weights"
            (await client.put(f"{FILES}/{other}", headers=authorization(ROOT))).raise_for_status()
            for token, path, read, write in [
                (ANN, own, 200, 200),
                (reader, own, 200, 403),
                (ANN, other, 403, 403),
                (BOB, own, 403, 403),
            ]:
                client.headers.update(authorization(token))
                assert (await client.get(f"{routes}/presigned/{path}")).status_code == read
                for call in ("create",) if write == 200 else ("create", "complete", "abort"):
                    response = await client.post(f"{routes}/mpu/{call}/{path.removesuffix('/weights')}", json=upload)
                    assert response.status_code == write


async def test_the_shared_index_shows_nothing_to_a_credential_that_cannot_read_the_store(site):
    auth, keys = site.admin.auth, AsyncMetadata(site.admin, prefix="a/").keys
    await add_user(auth, "carl", "read", "a/")
    carl = password_token("carl", "secret")

    async def search(token):
        headers = authorization(token)
        found = await site.ann.post(API + "runs/search", json={"experiment_ids": ["0"]}, headers=headers)
        return found.status_code, found.text.count("secret-run")

    async def create():
        await site.ann.post(API + "runs/create", json={"experiment_id": "0", "run_name": "secret-run"})

    await create()
    assert await search(carl) == (200, 2)  # the index now follows the store with carl's connection
    assert await search(BOB) == (403, 0)
    await auth.revoke_permission("carl", prefix="a/")
    for readable in (keys.layout, keys.externals, keys.objects, keys.audit):  # all that a repeated search reads
        await auth.grant_permission("carl", "read", prefix=readable)
    assert await search(carl) == (403, 0)
    await create()
    statistics = site.ann.app.state.indexes.statistics
    before = statistics.events
    while statistics.events == before:  # the watch continues with ann's connection, without a search
        await site.ann.post(API + "runs/create", json={"experiment_id": "0"})
    assert await search(ANN) == (200, 4)
    await auth.delete_user("carl")
    assert await search(carl) == (401, 0)
    assert statistics.bypasses == 0
