"""A store and its copies leave each other's files alone."""

import itertools
import os
import shutil
import tempfile
from contextlib import asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.filestore.errors import Unavailable
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.maintenance.space.reports import describe_deletion
from synod.metadata.model import now_ms
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.traces.store import BATCHES_MAX
from tests.support.file_site import FileSite, Refused
from tests.support.mlflow_routes import FILES, api_client
from tests.support.nodes import eventually
from tests.support.space import contents, fetch, log_model, train
from tests.support.traces import TraceClient, span, trace_id
from tests.unit.console.artifacts.file_layer_support import MODEL, LoggedModel, run_with_model

pytestmark = pytest.mark.heavy

PROXY = "/api/2.0/mlflow-artifacts/artifacts"
API = "/api/2.0/mlflow"


@pytest.fixture
def stores(tmp_path, root):
    """Opens stores by name, and copies them."""

    @asynccontextmanager
    async def open_store(name):
        async with connect_async(f"file:{tmp_path / name}") as store:
            yield AsyncMetadata(store)
            assert not (await check(store)).faults

    @asynccontextmanager
    async def serve(name):
        url = f"file:{tmp_path / name}"
        app = create_app(Settings(endpoints=url, artifacts=str(root)))
        async with (
            app.router.lifespan_context(app),
            httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as http,
        ):
            yield http

    @asynccontextmanager
    async def site(name):
        store = connect_async(f"file:{tmp_path / name}")
        async with api_client(root, lambda *_, **__: store) as http:
            yield FileSite(http, AsyncMetadata(store), root, tempfile.mkdtemp(dir=tmp_path))

    async def copy(source, name):
        """Copy a store, read from the copy, and return its id once the storage's clock has advanced."""
        shutil.rmtree(tmp_path / name, ignore_errors=True)
        shutil.copytree(tmp_path / source, tmp_path / name)
        async with open_store(name) as md:
            await md.assets()
            opened_ms, clock = now_ms(), tmp_path / "clock"
            await eventually(lambda: clock.touch() or clock.stat().st_mtime * 1000 > opened_ms + 1, "a later time")
            return await md.backend.files.identity.read()

    return SimpleNamespace(open=open_store, serve=serve, site=site, copy=copy)


@pytest.fixture
async def run(stores):
    async with stores.open("original") as md:
        return await train(md)


def left(report):
    return {reason: size.count for reason, size in report.files_left.items()}


async def test_the_original_leaves_a_copys_files_until_its_claim_is_dropped(stores, run, root, tmp_path):
    copy = await stores.copy("original", "copy")
    async with stores.open("original") as md:
        await md.purge(await md.archive(run.model))
        await md.delete(run.id, cascade=True)
        report = await md.gc(grace_s=0, unregistered=True, legacy=True)
        assert (fetch(run.model), fetch(run.file), left(report)) == (b"weights", b"plot", {"claimed": 2})
        (line,) = describe_deletion(report)
        assert all(part in line for part in ("--drop-claim", copy, str(tmp_path / "copy")))
        assert (await md.gc(grace_s=0, drop_claim=copy, dry_run=True)).files.count == 2
        assert left(await md.gc(grace_s=0)) == {"claimed": 2}
        report = await md.gc(grace_s=0, drop_claim=copy)
        assert (report.files.count, report.dropped_claims, contents(root)) == (2, [copy], [])


async def test_keep_removes_only_the_checkpoints_that_are_newer_than_the_copy(stores, root):
    async with stores.open("original") as md, md.execution("synod.run") as first:
        inherited = await log_model(first, b"inherited")
    await stores.copy("original", "copy")
    async with stores.open("original") as md, md.resume(first.id, reopen=True) as resumed:
        for epoch in range(3):
            await log_model(resumed, b"epoch %d" % epoch, keep=1)
    assert fetch(inherited) == b"inherited"
    assert [each for each in contents(root) if each.startswith(b"epoch")] == [b"epoch 2"]


async def test_files_stay_claimed_if_a_move_of_the_root_gives_them_new_times(stores, run, root):
    await stores.copy("original", "copy")
    for path in root.glob("stores/*[0-9a-f]/**/*"):
        os.utime(path)
    async with stores.open("original") as md:
        assert left(await md.delete(run.id, cascade=True)) == {"claimed": 2}


async def test_a_new_copy_in_the_place_of_an_earlier_one_claims_its_files_too(stores, run):
    await stores.copy("original", "copy")
    async with stores.open("original") as md:
        later = await train(md)
    await stores.copy("original", "copy")
    async with stores.open("original") as md:
        assert left(await md.delete(later.id, cascade=True)) == {"claimed": 2}


async def test_a_claim_binds_other_copies_until_they_adopt_it_and_no_unrelated_store(stores, run, root):
    async with stores.open("original") as md:
        original = (await md.usage()).store
    async with stores.open("unrelated") as md:
        unrelated = await train(md)
    first = await stores.copy("original", "first")
    await stores.copy("first", "second")
    async with stores.open("unrelated") as md:
        assert (await md.delete(unrelated.id, cascade=True)).files.count == 2
    async with stores.open("second") as md:
        await md.delete(run.id, cascade=True)
        assert left(await md.gc(grace_s=0, adopt=original)) == {"claimed": 2}
        report = await md.gc(grace_s=0, adopt=first)
        assert (report.files.count, report.dropped_claims) == (2, [first])


async def test_a_copy_that_still_runs_claims_again(stores, run):
    copy = await stores.copy("original", "copy")
    async with stores.open("original") as md:
        await md.gc(drop_claim=copy)
    async with stores.open("copy") as md:
        await md.get(run.id)
    async with stores.open("original") as md:
        assert left(await md.delete(run.id, cascade=True)) == {"claimed": 2}


async def test_a_copy_that_has_relocated_its_files_claims_no_more_in_the_old_root(stores, run, root, tmp_path):
    copy = await stores.copy("original", "copy")
    async with stores.open("copy") as md:
        await md.relocate(root, shutil.copytree(root, tmp_path / "own"))
        await md.gc()
    async with stores.open("original") as md:
        await md.gc(drop_claim=copy)
    async with stores.open("copy") as md:
        await md.get(run.id)
    async with stores.open("original") as md:
        assert (await md.delete(run.id, cascade=True)).files.count == 2


async def test_no_file_is_removed_while_the_claims_cannot_be_listed(stores, run, monkeypatch):
    files = StoredDirectory.files

    def fail_for_claims(directory, **options):
        if directory.location.endswith("-claims"):
            raise Unavailable("the storage is down")
        return files(directory, **options)

    monkeypatch.setattr(StoredDirectory, "files", fail_for_claims)
    async with stores.open("original") as md:
        report = await md.delete(run.id, cascade=True)
    assert (left(report), fetch(run.model)) == ({"unreachable": 2}, b"weights")


async def test_pinned_copies_stay_for_both_stores(stores, run, root):
    async with stores.open("original") as md:
        await md.protect("production")
        await md.alias("net@production", run.model)
    await stores.copy("original", "copy")
    for name in ("original", "copy"):
        async with stores.open(name) as md:
            async with md.execution("synod.run") as training:
                await md.alias("net@production", await log_model(training, name.encode()))
            await md.gc(grace_s=0)
    async with stores.open("original") as md:
        await md.gc(grace_s=0)
    (pinned,) = root.glob("stores/protected-*")
    assert {b"weights", b"original", b"copy"} <= set(contents(pinned))


async def test_an_unrelated_store_in_the_same_root_leaves_the_pinned_copies(stores, root):
    for name in ("one", "other"):
        async with stores.open(name) as md:
            await md.protect("production")
            async with md.execution("synod.run") as training:
                await md.alias("net@production", await log_model(training, name.encode()))
            await md.gc(grace_s=0, unregistered=True, legacy=True)
    (pinned,) = root.glob("stores/protected-*")
    assert sorted(contents(pinned)) == [b"one", b"other"]


async def test_a_pinned_copy_that_an_interrupted_collection_has_left_is_removed(stores, run, root, monkeypatch):
    def fail(*_):
        raise OSError("interrupted")

    async with stores.open("original") as md:
        await md.protect("production")
        await md.alias("net@production", run.model)
        await md.unprotect("production")
        with monkeypatch.context() as patch:
            patch.setattr(StoredDirectory, "remove", fail)
            assert (await md.gc(grace_s=0)).errors
        assert list(root.glob("stores/protected-*/*"))
        await md.gc(grace_s=0)
    assert not list(root.glob("stores/protected-*/*"))


@pytest.mark.parametrize(("writer", "reader"), [("original", "copy"), ("copy", "original")])
async def test_mlflows_proxy_neither_replaces_nor_deletes_a_shared_file(stores, writer, reader):
    async with stores.serve("original") as http:
        run = (await http.post(f"{API}/runs/create", json={"experiment_id": "0"})).json()["run"]
        model = (await http.post(f"{API}/logged-models", json={"experiment_id": "0"})).json()["model"]
        urls = [f"{PROXY}/{each['info']['artifact_uri'].partition(':/')[2]}/file" for each in (run, model)]
        for url in urls:
            (await http.put(url, content=b"shared")).raise_for_status()
    await stores.copy("original", "copy")
    async with stores.serve(writer) as http:
        advice = "--drop-claim" if writer == "original" else "--adopt"
        refused = [await http.delete(url) for url in urls]
        assert [advice in response.text for response in refused] == [True] * 2
        for url, content in itertools.product(urls, (b"new", b"newer")):
            (await http.put(url, content=content)).raise_for_status()
            assert (await http.get(url)).content == content
        (await http.put(f"{urls[0]}-2", content=b"own")).raise_for_status()
        (await http.delete(f"{urls[0]}-2")).raise_for_status()
    async with stores.serve(reader) as http:
        assert [(await http.get(url)).content for url in urls] == [b"shared"] * 2


@pytest.mark.parametrize("kind", ["uploaded", "logged", "mixed"])
@pytest.mark.parametrize(("writer", "reader"), [("original", "copy"), ("copy", "original")])
async def test_a_shared_version_gets_an_upload_only_in_the_store_that_receives_it(stores, writer, reader, kind, caplog):
    async with stores.site("original") as site:
        run = await run_with_model(site, kind)
        version = await site.register(run, "model")
    await stores.copy("original", "copy")
    later = {"added": b"added", "MLmodel": b"replaced", "added after the move": b"added"}
    async with stores.site(writer) as site:
        with pytest.raises(Refused, match="may need it"):
            await site.file("PUT", f"/.synod-version-{(await site.md.resolve(version)).id}/MLmodel", b"direct")
        for name, content in later.items():
            await site.put(run, f"model/{name}", content)
        assert await site.tree(run, "model") == await site.version(version) == MODEL | later
        assert await site.version(await site.register(run, "model")) == MODEL | later
        await site.md.gc(grace_s=0, unregistered=True)
    async with stores.site(reader) as site:
        assert await site.version(version) == MODEL
    assert "WARNING" not in caplog.text


@pytest.mark.parametrize("order", [("original", "copy"), ("copy", "original")])
async def test_both_stores_upload_a_new_name_to_an_inherited_run(stores, order):
    async with stores.site("original") as site:
        run = await run_with_model(site, "uploaded")
    await stores.copy("original", "copy")
    for name in order:
        async with stores.site(name) as site:
            await site.put(run, f"only in {name}", b"own")
            await site.put(run, "new", name.encode())
    async with stores.site("copy") as site:
        assert await site.tree(run, "new") == b"copy"
        with pytest.raises(Refused, match="--adopt"):
            await site.file("DELETE", await site.uri(run, "only in original"))
        await site.file("DELETE", await site.uri(run, "only in copy"))
        await site.md.delete((await site.md.files(run))["new"])
    async with stores.site("original") as site:
        assert await site.tree(run, "new") == b"original"
        assert set(await site.tree(run)) == {"new", "only in original", *(f"model/{name}" for name in MODEL)}


@pytest.mark.parametrize("files", [{}, MODEL], ids=["empty", "registered"])
@pytest.mark.parametrize("order", [("original", "copy"), ("copy", "original")])
async def test_each_store_keeps_its_own_uploads_to_a_shared_logged_model(stores, order, files):
    async with stores.site("original") as site:
        model = await LoggedModel.create(site, files)
        versions = [await model.register(site)] if files else []
    await stores.copy("original", "copy")
    for name in order:
        async with stores.site(name) as site:
            for file in ("MLmodel", "new"):
                await model.put(site, file, name.encode())
            await site.md.gc(grace_s=0, unregistered=True)
    for name in order:
        async with stores.site(name) as site:
            expected = files | dict.fromkeys(("MLmodel", "new"), name.encode())
            assert await model.files(site) == expected
            for version in (*versions, await model.register(site)):
                assert await site.version(version) == expected
            assert not (await site.md.check_files()).faults


async def test_the_directory_that_a_logged_model_has_left_is_collected_once_the_copy_is_gone(stores, root):
    async with stores.site("original") as site:
        model = await LoggedModel.create(site, MODEL)
    copy = await stores.copy("original", "copy")
    async with stores.site("original") as site:
        await model.put(site, "MLmodel", b"patched")
        assert left(await site.md.gc(grace_s=0, unregistered=True)) == {"claimed": 2}
        await site.md.gc(grace_s=0, unregistered=True, drop_claim=copy)
        assert sorted(contents(root)) == sorted((await model.files(site)).values()) == [b"patched", b"weights"]


async def test_an_upload_moves_a_logged_model_once_if_a_fast_clock_makes_a_claim_cover_new_files(stores, monkeypatch):
    async with stores.site("original") as site:
        model = await LoggedModel.create(site, MODEL)
    await stores.copy("original", "copy")
    monkeypatch.setattr("synod.metadata.storage.claims.Claim.covers", lambda *_: True)
    async with stores.site("original") as site:
        await model.put(site, "MLmodel", b"patched")
        assert await model.files(site) == MODEL | {"MLmodel": b"patched"}
        assert len(list(site.root.glob("stores/*/*/models/m-*"))) == 1


async def test_a_copys_version_of_an_inherited_logged_model_gets_its_later_uploads(stores):
    async with stores.site("original") as site:
        model = await LoggedModel.create(site, MODEL)
    await stores.copy("original", "copy")
    async with stores.site("copy") as site:
        version = await model.register(site)
        await model.put(site, "added", b"added")
        assert await site.version(version) == MODEL | {"added": b"added"}


@pytest.mark.parametrize(("writer", "reader", "name"), [("copy", "third", "MLmodel"), ("third", "copy", "added")])
async def test_a_moved_logged_model_moves_again_for_a_later_copy(stores, writer, reader, name):
    async with stores.site("original") as site:
        model = await LoggedModel.create(site, {})
    await stores.copy("original", "copy")
    async with stores.site("copy") as site:
        await model.put(site, "MLmodel", b"shared")
    await stores.copy("copy", "third")
    async with stores.site(writer) as site:
        await model.put(site, name, b"own")
        assert await model.files(site) == {"MLmodel": b"shared"} | {name: b"own"}
    async with stores.site(reader) as site:
        assert await model.files(site) == {"MLmodel": b"shared"}


async def test_span_files_stay_when_the_original_merges_or_deletes_them(stores, monkeypatch):
    identity = trace_id(1)
    async with stores.serve("original") as http:
        (await TraceClient(http).export(span(identity))).raise_for_status()
    await stores.copy("original", "copy")
    async with stores.serve("original") as http:
        for number in range(2, BATCHES_MAX + 3):
            (await TraceClient(http).export(span(identity, number))).raise_for_status()
    async with stores.serve("copy") as http:
        assert len((await TraceClient(http).get(identity))["spans"]) == 1
    async with stores.open("original") as md:
        monkeypatch.setattr("synod.metadata.maintenance.space.traces.UNCOMMITTED_MS", -60_000)
        report = await md.gc(grace_s=0, keep_traces_s=0)
        assert (report.traces, left(report)) == (1, {"claimed": 1})
    async with stores.serve("copy") as http:
        assert len((await TraceClient(http).get(identity))["spans"]) == 1


async def test_a_span_file_that_a_listing_misses_stays(stores, monkeypatch):
    identity, files = trace_id(1), StoredDirectory.files
    async with stores.serve("original") as http:
        (await TraceClient(http).export(span(identity))).raise_for_status()
    await stores.copy("original", "copy")
    monkeypatch.setattr(
        StoredDirectory, "files", lambda each, **options: {} if "/traces/" in each.location else files(each, **options)
    )
    async with stores.serve("original") as http:
        for number in range(2, BATCHES_MAX + 3):
            (await TraceClient(http).export(span(identity, number))).raise_for_status()
    async with stores.serve("copy") as http:
        assert len((await TraceClient(http).get(identity))["spans"]) == 1


async def test_a_copy_claims_in_a_root_that_it_sees_at_another_path(stores, run, root, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_ARTIFACTS", str(mounted := root.rename(root.with_name("mounted"))))
        await stores.copy("original", "copy")
    mounted.rename(root)
    async with stores.open("original") as md:
        assert left(await md.delete(run.id, cascade=True)) == {"claimed": 2}


async def test_no_claim_hides_that_a_root_is_empty(stores, run, root):
    shutil.rmtree(root)
    root.mkdir()
    await stores.copy("original", "copy")
    assert not list(root.iterdir())


async def test_both_stores_upload_the_first_file_of_an_inherited_run(stores):
    async with stores.site("original") as site:
        run = await site.new_run()
    await stores.copy("original", "copy")
    for name in ("original", "copy"):
        async with stores.site(name) as site:
            await site.put(run, "new", name.encode())
    for name in ("original", "copy"):
        async with stores.site(name) as site:
            assert await site.tree(run, "new") == name.encode()


async def test_a_copys_version_keeps_the_files_that_the_original_has_added_to_its_run(stores):
    async with stores.site("original") as site:
        await site.put(run := await site.new_run(), "notes", b"notes")
    await stores.copy("original", "copy")
    async with stores.site("original") as site:
        await site.put(run, "model/weights", b"weights")
    async with stores.site("copy") as site:
        version = await site.register(run, "model")
    async with stores.site("original") as site:
        await site.file("DELETE", await site.uri(run, "model"))
    async with stores.site("copy") as site:
        assert await site.version(version) == {"weights": b"weights"}


@pytest.mark.parametrize("writer", ["original", "copy"])
async def test_a_shared_file_of_spans_is_not_replaced(stores, writer):
    async with stores.serve("original") as http:
        info = await TraceClient(http).start(trace_id(1))
        url = f"{FILES}{info['tags']['mlflow.artifactLocation'].removeprefix('mlflow-artifacts:')}/traces.json"
        (await http.put(url, json={"spans": []})).raise_for_status()
    await stores.copy("original", "copy")
    async with stores.serve(writer) as http:
        assert "may need it" in (await http.put(url, content=b"other")).text
        assert (await http.get(url)).json() == {"spans": []}


async def test_a_copy_deletes_no_inherited_file_that_a_lookup_misses(stores, monkeypatch):
    async with stores.site("original") as site:
        await site.put(run := await site.new_run(), "notes", b"notes")
    await stores.copy("original", "copy")
    async with stores.site("copy") as site:
        uri = await site.uri(run, "notes")
        monkeypatch.setattr("synod.console.artifacts.root.ArtifactRoot.stat", lambda *_: None)
        with pytest.raises(Refused, match="--adopt"):
            await site.file("DELETE", uri)
