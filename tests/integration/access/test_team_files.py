"""A team's files in a shared artifact root: what it has imported, and its uploads to its native runs."""

import pytest
from msgspec.structs import replace

from replica.access.passwords import password_token
from replica.client import connect_async
from synod.console.auth.rights import request_rights
from synod.metadata import AsyncMetadata
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.storage.file_paths import confined_directory, parse_path
from tests.integration.access.support import add_user, authorization, console_client
from tests.support.file_site import FileSite, Refused
from tests.support.nodes import nodes
from tests.support.space import contents
from tests.unit.console.artifacts.file_layer_support import LoggedModel, create_at_url
from tests.unit.metadata.mlflow.importer.mlflow_sources import CHILD, MODEL, MORE, bring, database

pytestmark = pytest.mark.heavy


@pytest.fixture
async def team(tmp_path, monkeypatch):
    """A console that ann calls, and her store as an administrator's native client sees it."""
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(root := tmp_path / "root"))
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        address = cluster.members[1][1]
        async with connect_async(address, timeout_s=60) as store:
            for name in ("root", "ann"):
                await add_user(store.auth, name, "readwrite", "a/")
            await store.auth.enable()
        async with (
            connect_async(address, token=password_token("root", "secret"), timeout_s=60) as admin,
            console_client(address, root, prefix="a/", shared_artifacts=True) as http,
        ):
            http.headers.update(authorization(password_token("ann", "secret")))
            site = FileSite(http, AsyncMetadata(admin, prefix="a/"), root, tmp_path)
            site.address = address
            yield site


async def test_a_team_uploads_to_its_native_runs_registers_and_deletes(team):
    run = await team.log(None, "model/weights", b"native")
    await team.put(run, "model/MLmodel", b"uploaded")
    files = {"weights": b"native", "MLmodel": b"uploaded"}
    version = await team.register(run, "model")
    assert await team.tree(run, "model") == await team.proxied(await team.download_uri(version)) == files
    await team.file("DELETE", await team.uri(run, "model/MLmodel"))
    assert await team.tree(run, "model") == {"weights": b"native"}
    assert [path.name for path in team.root.iterdir()] == ["stores"]


@pytest.mark.parametrize("was_imported", [False, True])
async def test_a_team_reads_what_was_imported_for_it(team, tmp_path, monkeypatch, was_imported):
    for path in (f"1/{CHILD}/artifacts/model/weights", f"1/models/{MODEL}/artifacts/weights"):
        (file := tmp_path / "mlartifacts" / path).parent.mkdir(parents=True)
        file.write_text("imported")
    changes = f"""
        UPDATE runs SET artifact_uri = 'mlflow-artifacts:/1/{CHILD}/artifacts' WHERE run_uuid = '{CHILD}';
        UPDATE model_versions SET run_id = '{CHILD}', storage_location = 'mlflow-artifacts:/1/{CHILD}/artifacts/model'
        WHERE version = 1;
    """
    place, store = database(tmp_path / "db", MORE + changes), MlflowStore(team.md, str(team.root))
    if was_imported:
        with monkeypatch.context() as patch:
            patch.setattr("synod.metadata.mlflow.importer.artifacts.PREFIX", "a/")  # as release 0.4.0 copied them
            await bring(store, place, copy_artifacts=True)
        with pytest.raises(Refused, match="403"):
            await team.proxied(await team.uri(await store.runs.identify(CHILD)))
    await bring(store, place, copy_artifacts=True)
    run = await store.runs.identify(CHILD)
    assert await team.tree(run, "model") == {"weights": b"imported"}
    for alias in ("champion", "next"):
        version = await team.md.resolve(f"iris-model@{alias}")
        assert version.digest
        assert await team.proxied(await team.download_uri(version.name)) == {"weights": b"imported"}
    await team.put(run, "model/weights", b"patched")
    assert await team.native("iris-model@champion") == {"weights": b"patched"}
    revision = await team.md.revision()
    await bring(store, place, copy_artifacts=True)
    assert (await team.md.resolve("iris-model@next")).revision <= revision


async def test_a_version_outside_the_teams_directories_gets_all_of_a_clients_uploads_or_none(team, tmp_path):
    files, later = {"MLmodel": b"first", "weights": b"first"}, {"MLmodel": b"later", "added": b"later"}
    async with console_client(team.address, team.root, prefix="a/") as http:  # before the root was declared shared
        http.headers.update(authorization(password_token("root", "secret")))
        earlier = FileSite(http, team.md, team.root, tmp_path / "earlier")
        run = await earlier.new_run()
        for name, content in files.items():
            await earlier.put(run, f"model/{name}", content)
        version = await earlier.register(run, "model")
    await team.put(run, "model/added", b"of the team")
    for method in ("PUT", "DELETE"):
        with pytest.raises(Refused, match="403"):
            await team.file(method, await team.uri(run, "model/MLmodel"), b"of the team")
    assert await team.native(version) == files
    team.http.headers.update(authorization(password_token("root", "secret")))
    for name, content in later.items():
        await team.put(run, f"model/{name}", content)
    assert await team.native(version) == await team.native(run, "model") == files | later


async def test_a_teams_logged_model_moves_within_its_own_directories(team):
    model = await LoggedModel.create(team, files := {"MLmodel": b"first", "weights": b"first"})
    version = await model.register(team)
    await team.md.backend.files.retire(parse_path((await model.artifact(team)).uri), ["MLmodel"])
    await model.put(team, "MLmodel", b"patched")
    downloaded = await team.proxied(await team.download_uri(version))
    assert await model.files(team) == await team.native(version) == downloaded == files | {"MLmodel": b"patched"}


async def test_a_team_logs_a_model_wherever_its_experiments_location_points(team):
    for path in ("imported/1", confined_directory("b/")):
        created = await team.call(
            "POST", "experiments/create", name=path, artifact_location=f"mlflow-artifacts:/{path}"
        )
        model = await LoggedModel.create(team, {"MLmodel": b"first"}, **created)
        assert await model.files(team) == {"MLmodel": b"first"}


@pytest.mark.parametrize("is_shared", [True, False], ids=["in a shared root", "in a root of its own"])
async def test_a_team_logs_to_an_experiment_at_the_proxys_url(team, tmp_path, is_shared):
    async with console_client(team.address, team.root, prefix="a/") as http:
        http.headers.update(team.http.headers)
        site = team if is_shared else FileSite(http, team.md, team.root, tmp_path / "own")
        for path in ("web", confined_directory("b/") + "1"):
            _, uri, model = await create_at_url(site, path)
            for top in (uri, model.uri):
                for name in ("first", "second"):
                    await site.file("PUT", f"{top}/{name}", name.encode())
                assert await site.proxied(top) == {"first": b"first", "second": b"second"}
    assert not (team.root / confined_directory("b/")).exists()


@pytest.fixture
async def administrator(team, tmp_path):
    """The same store, through a console that does not know that the root is shared."""
    async with console_client(team.address, team.root, prefix="a/") as http:
        http.headers.update(authorization(password_token("root", "secret")))
        yield FileSite(http, team.md, team.root, tmp_path / "administrator")


async def test_a_new_model_stays_out_of_another_stores_directory_and_so_can_move(administrator):
    site, other = administrator, confined_directory("b/")
    for path in (f"{other}1", f"nested/{other}1", confined_directory("a/")):
        created = await site.call(
            "POST", "experiments/create", name=path, artifact_location=f"mlflow-artifacts:/{path}"
        )
        model = await LoggedModel.create(site, {"MLmodel": b"first", "weights": b"first"}, **created)
        await site.md.backend.files.retire(parse_path((await model.artifact(site)).uri), ["MLmodel"])
        await model.put(site, "MLmodel", b"patched")
        assert await model.files(site) == {"MLmodel": b"patched", "weights": b"first"}
        assert not (site.root / path / "models").exists()


async def test_an_administrators_upload_does_not_copy_another_stores_files_to_a_team(administrator, team):
    secret = team.root / confined_directory("b/") / f"1/models/m-{'a' * 32}/artifacts/weights"
    secret.parent.mkdir(parents=True)
    secret.write_bytes(b"secret")
    model = await LoggedModel.create(team, {})
    backend, before = team.md.backend, await model.artifact(team)

    async def point_at_secret(txn):  # as any writer of the store can
        await backend.writer.replace(txn, before, replace(before, uri=f"{secret.parent.as_uri()}/"))

    await backend.db.transact(None, point_at_secret, reading=True)
    await backend.files.retire(parse_path(secret.as_uri()), ["MLmodel"])
    for site, refusal in ((team, "403"), (administrator, "was not stored")):
        with pytest.raises(Refused, match=refusal):
            await model.put(site, "MLmodel", b"patched")
    assert contents(team.root) == [b"secret"]


async def test_a_reader_cannot_make_the_console_copy_files(team):
    run = await team.log(None, "model/weights", b"native")
    await team.put(run, "model/MLmodel", b"uploaded")
    await team.call("POST", "registered-models/create", name="net")
    await add_user(team.md.store.auth, "bob", "read", "a/")
    team.http.headers.update(authorization(password_token("bob", "secret")))
    with pytest.raises(Refused, match="403"):
        await team.register(run, "model")
    assert sorted(contents(team.root)) == [b"native", b"uploaded"]


async def test_no_file_appears_if_the_right_to_write_ends_while_its_body_arrives(team):
    run = await team.new_run()
    await team.put(run, "first", b"first")

    async def body():
        yield b"la"
        await request_rights()  # the console has confirmed them
        await team.md.store.auth.grant_permission("ann", "read", prefix="a/")
        yield b"te"

    with pytest.raises(Refused, match="403"):
        await team.put(run, "second", body())
    assert contents(team.root) == [b"first"]


async def test_no_file_appears_if_authentication_is_enabled_while_its_body_arrives(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        address, root = cluster.members[1][1], tmp_path / "root"
        async with connect_async(address, timeout_s=60) as store, console_client(address, root) as http:
            site = FileSite(http, AsyncMetadata(store), root, tmp_path)
            await add_user(store.auth, "root", "readwrite", "a/")
            await site.put(run := await site.new_run(), "first", b"first")

            async def body():
                yield b"la"
                await store.auth.enable()
                yield b"te"

            with pytest.raises(Refused, match="401"):
                await site.put(run, "second", body())
    assert contents(root) == [b"first"]


async def test_a_full_quota_lets_at_most_one_file_of_a_run_appear_and_its_retry_records_it(team):
    run = await team.new_run()
    await team.put(run, "first", b"first")
    await team.md.store.set_quota("a/", 1)
    for name in ("second", "third"):
        with pytest.raises(Refused, match="quota"):
            await team.put(run, name, name.encode())
    assert b"third" not in contents(team.root)
    await team.md.store.remove_quota("a/")
    await team.put(run, "second", b"again")
    assert await team.tree(run) == {"first": b"first", "second": b"again"}
    assert (await team.md.files(run))["second"].digest
