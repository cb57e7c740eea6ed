"""One tree of files under both APIs, digests that belong to their bytes, and versions that own their files."""

import asyncio
import hashlib
import itertools
import random
import shutil
import threading

import pytest

from replica.client import connect_async
from synod.console.artifacts import digests
from synod.console.artifacts.root import PendingFile
from synod.console.mlflow import hashing, uploads, version_files
from synod.datasets.content import Changed, NoData
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.filestore.sources import local_path
from synod.metadata import AsyncMetadata, NotFound
from synod.metadata.transfer.backup.api import backup, restore
from synod.metadata.uploads import file_locks, manifests
from tests.support.file_site import FileSite, Refused
from tests.support.mlflow_routes import api_client
from tests.support.nodes import eventually
from tests.support.space import contents, log_model
from tests.unit.console.artifacts.file_layer_support import MODEL, kinds, run_with_model, site, source_in

__all__ = ["site"]

pytestmark = pytest.mark.heavy

SOURCES = ("uploaded", "logged", "logged in a parent", "logged one by one", "mixed", "uploaded to a training")


async def assert_intact(site, tmp_path):
    assert (await site.md.check_files()).faults == []
    assert (await backup(site.md, tmp_path / "backup")).problems == []


async def test_the_last_file_of_a_name_wins_whichever_api_logged_it(site):
    run = await site.new_run()
    for number, log in enumerate((site.put, site.log, site.put, site.put, site.log)):
        await log(run, "best.pt", b"%d" % number)
        assert await site.tree(run, "best.pt") == b"%d" % number


async def test_a_file_is_downloaded_after_a_compaction_has_passed_the_cache(site):
    run = await site.new_run()
    for name in ("first", "second"):
        await site.put(run, name, b"content")
        await site.md.store.compact(await site.md.revision())
        assert await site.file("GET", await site.uri(run, "first")) == b"content"


async def test_any_file_or_directory_is_downloaded_either_way(site):
    run = await site.new_run()
    await site.put(run, "model/replaced", b"upload")
    await site.put(run, "model/extra", b"extra")
    await site.log(run, "model", {"replaced": b"native", "patched": b"native", "layers/0": b"0"})
    await site.put(run, "model/patched", b"upload")
    await site.log(run, "model/layers/1", b"1")
    model = {"replaced": b"native", "extra": b"extra", "patched": b"upload", "layers/0": b"0", "layers/1": b"1"}
    assert await site.tree(run, "model") == model
    assert await site.tree(run) == {f"model/{name}": content for name, content in model.items()}
    assert await site.tree(run, "model/layers") == {"0": b"0", "1": b"1"}
    assert [await site.tree(run, f"model/{name}") for name in model] == list(model.values())
    for missing in ("model/none", "mod", "model/extra/below", "../model"):
        with pytest.raises(NotFound):
            await site.native(run, missing)


async def test_a_name_is_the_file_or_the_directory_that_was_logged_last(site):
    run = await site.new_run()
    await site.put(run, "a/b", b"below")
    await site.log(run, "a", b"file")
    assert await site.tree(run) == {"a": b"file"}
    await site.put(run, "a/c", b"again")
    assert await site.tree(run, "a/c") == b"again"


async def test_files_without_a_record_belong_to_the_tree_unless_they_were_deleted(site):
    run = await site.new_run()
    await site.put(run, "d/deleted", b"gone")
    (site.root / (await site.uri(run, "d/imported")).removeprefix("mlflow-artifacts:/")).write_bytes(b"old")
    await site.md.delete((await site.md.files(run))["d/deleted"], remove_files=False)
    assert await site.tree(run, "d") == {"imported": b"old"}


@kinds("uploaded", "logged")
async def test_concurrent_uploads_leave_the_digest_of_the_stored_bytes(site, tmp_path, monkeypatch, kind):
    run = await run_with_model(site, kind)
    version, uri = await site.register(run, "model"), await site.uri(run, "model/MLmodel")
    commit, rng = PendingFile.commit, random.Random(1)

    def slow_commit(file):  # the order in which uploads end is not the one in which they replace the file
        digest = commit(file)
        threading.Event().wait(rng.random() / 50)
        return digest

    monkeypatch.setattr(PendingFile, "commit", slow_commit)
    for number in range(3):
        await asyncio.gather(*(site.file("PUT", uri, b"%d of rank %d" % (number, rank)) for rank in range(4)))
        content = await site.tree(run, "model/MLmodel")
        assert content.startswith(b"%d of" % number)
        assert (await site.md.files(run))["model/MLmodel"].digest.endswith(hashlib.sha256(content).hexdigest())
        assert await site.version(version) == MODEL | {"MLmodel": content}
    await assert_intact(site, tmp_path)


class Death(BaseException):
    """The console is gone."""


@pytest.mark.parametrize("is_stored", [False, True])
async def test_a_console_that_dies_during_an_upload_leaves_no_wrong_digest(site, tmp_path, monkeypatch, is_stored):
    run = await run_with_model(site, "uploaded")
    version, uri = await site.register(run, "model"), await site.uri(run, "model/MLmodel")

    async def die(self, write, *_):
        if is_stored:
            write(self._stored)
        raise Death

    with monkeypatch.context() as patch:
        patch.setattr(uploads.Upload, "_replace", die)
        with pytest.raises((Death, BaseExceptionGroup)):
            await site.file("PUT", uri, b"a longer file")
    expected = MODEL | ({"MLmodel": b"a longer file"} if is_stored else {})
    assert await site.native(version) == await site.tree(run, "model") == expected
    await assert_intact(site, tmp_path)
    (local_path((await site.md.resolve(version)).uri) / "data/weights").write_bytes(b"damaged")
    with pytest.raises(Changed):
        await site.native(version)
    monkeypatch.setattr(file_locks, "LOCK_TIMEOUT_S", 0.05)
    for name, content in MODEL.items():
        await site.put(run, f"model/{name}", content)
    assert await site.version(version) == MODEL


async def test_an_upload_that_has_lost_its_lock_reads_the_file_for_its_digest(site, monkeypatch):
    run, resumed, paused = await site.new_run(), threading.Event(), []
    commit = PendingFile.commit

    def pause_the_first(file):
        paused.append(file)
        assert len(paused) > 1 or resumed.wait(60)
        return commit(file)

    monkeypatch.setattr(PendingFile, "commit", pause_the_first)
    monkeypatch.setattr(file_locks, "LOCK_TIMEOUT_S", 0.05)
    monkeypatch.setattr(file_locks, "RENEW_EVERY_S", 3600)
    first = asyncio.create_task(site.put(run, "a", b"paused"))
    await eventually(lambda: paused, "the first upload")
    await site.put(run, "a", b"overtaking")
    resumed.set()
    await first
    assert (await site.md.files(run))["a"].digest.endswith(hashlib.sha256(b"paused").hexdigest())


async def test_a_slow_upload_renews_its_lock(site, monkeypatch):
    run, renewed, renewals = await site.new_run(), threading.Event(), []
    commit, read_own = PendingFile.commit, file_locks.FileLock._read_own

    async def note(lock, txn, path):
        renewals.append((own := await read_own(lock, txn, path)).lock)
        if own.lock > 2:
            renewed.set()
        return own

    monkeypatch.setattr(PendingFile, "commit", lambda file: renewed.wait(60) and commit(file))
    monkeypatch.setattr(file_locks.FileLock, "_read_own", note)
    monkeypatch.setattr(file_locks, "RENEW_EVERY_S", 0.001)
    await site.put(run, "a", b"slow")
    assert renewals[:3] == [1, 2, 3]


async def test_a_failure_of_the_storage_restores_the_digest_and_frees_the_lock(site, monkeypatch):
    run = await run_with_model(site, "uploaded")
    version = await site.register(run, "model")
    before = await site.md.resolve(version)

    def fail(_file):
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(PendingFile, "commit", fail)
        for name in ("MLmodel", "new"):
            with pytest.raises(Refused, match="No space"):
                await site.put(run, f"model/{name}", b"lost")
    assert (await site.md.resolve(version)).digest == before.digest
    assert sorted(await site.md.files(run)) == [f"model/{name}" for name in MODEL]
    monkeypatch.setattr(file_locks, "WAIT_MAX_S", 0)
    await site.put(run, "model/MLmodel", b"again")


@kinds(*SOURCES)
async def test_a_version_owns_its_files_and_follows_uploads_into_its_source(site, tmp_path, kind):
    run, source = await run_with_model(site, kind), source_in(kind)
    stored = len(contents(site.root))
    version = await site.register(run, source)
    assert len(contents(site.root)) - stored == (2 if kind in {"mixed", "logged one by one"} else 0)
    copy = await site.register(run, "", "models:/net/1")
    assert await site.version(version) == await site.version(copy) == MODEL

    patch = {"MLmodel": b"with a signature", "example.json": b"{}"}
    for name, content in patch.items():
        await site.put(run, f"{source}/{name}", content)
    assert await site.version(version) == await site.version(copy) == await site.tree(run, source) == MODEL | patch
    actions = [record.action async for record in site.md.audit(await site.md.resolve(version))]
    assert actions.count("change model files") == 2

    await site.log(run, f"{source}/MLmodel", b"of the next epoch")
    assert await site.version(version) == MODEL | patch
    await site.file("PUT", f"{await site.download_uri(version)}/MLmodel", b"patched again")
    assert await site.version(version) == MODEL | patch | {"MLmodel": b"patched again"}
    await assert_intact(site, tmp_path)

    await site.mlflow.runs.delete(run)
    assert run in (await site.md.gc(grace_s=0, unregistered=True, legacy=True)).deleted
    assert await site.version(copy) == MODEL | patch | {"MLmodel": b"patched again"}
    await site.call("DELETE", "registered-models/delete", name="net")
    await site.md.gc(grace_s=0)
    assert contents(site.root) == []


@kinds(*reversed(SOURCES))
async def test_a_restored_version_has_its_files(site, tmp_path, kind):
    run = await run_with_model(site, kind)
    await site.register(run, source_in(kind))
    await backup(site.md, tmp_path / "backup")
    shutil.rmtree(site.root)
    store = connect_async("memory:")
    async with api_client(site.root, lambda *_, **__: store) as http:
        restored = FileSite(http, AsyncMetadata(store), site.root, tmp_path / "restored")
        assert (await restore(restored.md, tmp_path / "backup")).problems == []
        assert await restored.version("net@1") == MODEL
        (edge,) = (edge for edge in await restored.md.edges("net@1") if edge.kind == "output")
        await restored.put(edge.source, f"{source_in(kind)}/MLmodel", b"patched")
        assert await restored.version("net@1") == await restored.tree(edge.source, source_in(kind))
        assert (await restored.md.check_files()).faults == []


@pytest.mark.parametrize("kind", ["uploaded", "logged"])
async def test_a_version_of_one_file_is_listed_as_a_directory(site, kind):
    run = await site.new_run()
    await site.put(run, "other", b"o")
    await (site.put if kind == "uploaded" else site.log)(run, "net.pt", b"weights")
    version = await site.register(run, "net.pt")
    assert await site.proxied(await site.download_uri(version)) == {"net.pt": b"weights"}
    await site.put(run, "net.pt", b"patched")
    assert await site.version(version) == b"patched"


async def test_a_native_version_follows_uploads_into_its_directory(site, tmp_path):
    async with site.md.execution("synod.run") as run:
        await log_model(run, b"weights")
    await site.file("PUT", f"{await site.download_uri('net@1')}/weights", b"patched")
    assert await site.version("net@1") == b"patched"
    await site.file("PUT", f"{await site.download_uri('net@1')}/MLmodel", b"flavors")
    assert await site.version("net@1") == {"weights": b"patched", "MLmodel": b"flavors"}
    await assert_intact(site, tmp_path)
    await site.md.delete(run.id, cascade=True)
    assert contents(site.root) == []


async def test_a_logged_model_gives_its_version_a_manifest_also_if_it_is_uploaded_later(site):
    info = (await site.call("POST", "logged-models", experiment_id="0"))["model"]["info"]
    await site.call("POST", "registered-models/create", name="net")
    for name, content in MODEL.items():
        await site.call(
            "POST", "model-versions/create", name="net", source=info["artifact_uri"], model_id=info["model_id"]
        )
        await site.file("PUT", f"{info['artifact_uri']}/{name}", content)
    assert await site.version("net@1") == await site.version("net@2") == MODEL


async def test_a_data_set_is_not_overwritten(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(site.root))
    (tmp_path / "rows.csv").write_text("a\n1\n")
    draft = await site.md.draft("dataset", "rows", data=tmp_path / "rows.csv", copy=True)
    for method in ("PUT", "DELETE"):
        with pytest.raises(Refused, match=r"400 .*immutable"):
            await site.file(method, "/" + draft.uri.removeprefix(site.root.as_uri() + "/"), b"changed")


async def test_a_published_file_is_downloaded_under_its_own_name(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(site.root))
    (path := tmp_path / "my weights%20.tar.gz").write_bytes(b"weights")
    version = await site.md.publish(await site.md.draft("model", "net", data=path))
    assert local_path(version.uri).name == path.name
    assert await site.native("net@1") == b"weights"


@kinds("mixed", "uploaded", "logged")
async def test_a_store_can_protect_its_versions(site, kind):
    run = await run_with_model(site, kind)
    version = await site.register(run, "model")
    assert [await site.md.freeze_versions(each) for each in (None, True, None)] == [False, True, True]
    own, large = await site.download_uri(version), bytes(2 << 20)
    refused = [
        *itertools.product(
            ["PUT"], (await site.uri(run, "model/MLmodel"), f"{own}/MLmodel", f"{own}/new"), (b"x", large)
        ),
        *(("DELETE", uri, None) for uri in (own, f"{own}/MLmodel", "/" + own.split("/")[1])),
    ]
    for request in refused:
        with pytest.raises(Refused, match=r"400 .*protects its versions"):
            await site.file(*request)
    await site.put(run, "model2/MLmodel", b"beside it")
    assert await site.version(version) == await site.tree(run, "model") == MODEL
    await site.md.freeze_versions(enabled=False)
    await site.put(run, "model/MLmodel", b"patched")
    assert await site.version(version) == MODEL | {"MLmodel": b"patched"}


async def test_a_manifest_follows_a_deletion_in_its_directory(site, tmp_path):
    run = await run_with_model(site, "uploaded")
    version = await site.register(run, "model")
    await site.file("DELETE", await site.uri(run, "model/data"))
    assert await site.version(version) == {"MLmodel": b"flavors"}
    assert "change model files" in [record.action async for record in site.md.audit(await site.md.resolve(version))]
    await assert_intact(site, tmp_path)
    logged = await site.log(None, "model", MODEL)
    with pytest.raises(Refused, match="delete that directory"):
        await site.file("DELETE", await site.uri(logged, "model/MLmodel"))


@pytest.mark.parametrize("release", ["this", "0.4.0"])
async def test_a_run_with_the_id_of_a_deleted_one_has_its_own_files(site, release):
    async def keyed_run():
        run = await site.md.put_execution("synod.run", external_id="ab" * 16)
        await site.md.tag(run, {"synod.key": "nightly"})
        return run.id

    await site.new_run()
    if release == "this":
        await site.put(first := await keyed_run(), "model/w", b"approved")
        await site.register(first, "model")
    else:  # which stored it in the directory of the run's id, and gave the version no manifest
        first = (await site.md.put_execution("synod.run", external_id="ab" * 16)).id
        await site.put(first, "model/w", b"approved")
        await site.call("POST", "registered-models/create", name="net")
        await site.mlflow.registry.versions.create("net", f"runs:/{'ab' * 16}/model", run_id="ab" * 16)
    await site.md.delete(first, keep="models")
    second = await keyed_run()
    assert await site.call("GET", "artifacts/list", run_id="ab" * 16) == {"root_uri": await site.uri(second)}
    await site.put(second, "model/w", b"untested")
    assert await site.version(await site.register(second, "model")) == {"w": b"untested"}
    assert await site.native("net@1") == await site.proxied(await site.download_uri("net@1")) == {"w": b"approved"}
    await site.file("DELETE", await site.uri(second, "model"))
    assert contents(site.root) == [b"approved"]


async def test_two_stores_in_one_root_do_not_share_the_directory_of_a_native_id(site, tmp_path):
    store = connect_async("memory:")
    async with api_client(site.root, lambda *_, **__: store) as http:
        sites = [site, FileSite(http, AsyncMetadata(store), site.root, tmp_path / "other")]
        runs = [await each.log(None, "notes", b"n") for each in sites]
        assert await sites[0].uri(runs[0]) == await sites[1].uri(runs[1])
        for number, (each, run) in enumerate(zip(sites, runs, strict=True)):
            await each.put(run, "model/w", b"%d" % number)
            await each.register(run, "model")
        assert [await each.version("net@1") for each in sites] == [{"w": b"0"}, {"w": b"1"}]


@kinds("logged")
async def test_downloads_that_wait_for_a_digest_read_each_file_once_and_block_nothing_else(site, kind, monkeypatch):
    version = await site.register(await run_with_model(site, kind), "model")
    clients, waiting, hashed, released = 40, set(), [], threading.Event()  # more than the default executor's threads
    stat, hash_file = digests.stat, digests.hash_file
    monkeypatch.setattr(digests, "stat", lambda source: waiting.add(threading.get_ident()) or stat(source))
    monkeypatch.setattr(
        digests, "hash_file", lambda each: hashed.append(each.uri) or (released.wait() and hash_file(each))
    )
    downloads = asyncio.gather(*(site.download_uri(version) for _ in range(clients)))
    try:
        await eventually(lambda: len(waiting) == clients, "all downloads wait")
        await asyncio.to_thread(released.set)
    finally:
        released.set()
        await downloads
    assert len(hashed) == len(set(hashed)) > 0


@kinds("mixed", "uploaded", "logged")
@pytest.mark.parametrize("damage", ["one missing", "one truncated", "one changed", "all missing"])
async def test_no_download_of_a_damaged_version_succeeds(site, kind, damage):
    version = await site.register(await run_with_model(site, kind), "model")
    uri, directory = await site.download_uri(version), local_path((await site.md.resolve(version)).uri)
    if damage == "all missing":
        shutil.rmtree(directory)
    elif damage == "one changed":
        (directory / "data/weights").write_bytes(bytes((directory / "data/weights").stat().st_size))
    else:
        (directory / "data/weights").unlink() if damage == "one missing" else (directory / "data/weights").write_text(
            "w"
        )
    with pytest.raises((NoData, Changed), match=str(directory)):
        await site.native(version)
    with pytest.raises(Refused, match=f"404 .*{directory}"):
        await site.download_uri(version)
    if kind != "uploaded" or damage == "all missing":
        with pytest.raises(Refused, match=f"404 .*{directory}"):
            await site.proxied(uri)


@pytest.mark.parametrize("kind", ["uploaded", "large upload", "logged", "in a directory"])
async def test_a_damaged_file_of_a_run_is_not_served(site, tmp_path, monkeypatch, kind):
    if kind == "large upload":
        monkeypatch.setattr(file_locks, "BLOCK_LIST_BYTES_MAX", -1)
    run, content = await site.new_run(), b"the weights"
    if kind == "in a directory":
        await site.log(run, "a", {"b": content, "c": b"other"})
    else:
        await (site.log if kind == "logged" else site.put)(run, "a/b", content)
    uri = await site.uri(run, "a/b")
    assert await site.file("GET", uri) == content
    for path in tmp_path.rglob("*"):
        if path.is_file() and path.read_bytes() == content:
            path.write_bytes(content.upper())
    with pytest.raises(Refused, match=r"404 .*is damaged"):
        await site.file("GET", uri)


async def test_a_replacement_within_the_resolution_of_file_times_is_not_taken_for_damage(site, monkeypatch):
    stat, run = digests.stat, await site.new_run()
    monkeypatch.setattr(digests, "stat", lambda source: stat(source) | {"mtime": 0})
    for content in (b"epoch 1", b"epoch 2"):
        await site.put(run, "status", content)
        assert await site.file("GET", await site.uri(run, "status")) == content


async def test_a_version_without_files_is_not_an_empty_download(site):
    version = await site.register(await site.new_run(), "mistyped")
    with pytest.raises(Refused, match="there is nothing at"):
        await site.proxied(await site.download_uri(version))
    with pytest.raises(NoData):
        await site.native(version)


async def test_a_version_in_a_private_directory_says_where_it_is(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(laptop := tmp_path / "laptop"))
    async with site.md.execution("synod.run") as training:
        await log_model(training, b"weights")
    run = await site.log(None, "model", MODEL)
    assert await site.native(await site.register(run, "model")) == MODEL
    assert contents(local_path(await site.download_uri("net@1"))) == [b"weights"]
    await site.put(run, "model/extra", b"e")
    with pytest.raises(Refused, match=f"400 .*{laptop}.*No version was created"):
        await site.register(run, "model")
    shutil.rmtree(laptop)  # as the console sees another machine's disk
    for version in ("net@1", "net@2"):
        with pytest.raises(Refused, match=f"404 .*{laptop}"):
            await site.download_uri(version)


@pytest.mark.parametrize("kind", ["logged", "mixed"])
async def test_a_version_that_0_4_0_registered_from_logged_files_is_downloaded_and_backed_up(site, tmp_path, kind):
    run = await run_with_model(site, kind)
    run_id = (await site.md.get(run)).mlflow_id
    await site.call("POST", "registered-models/create", name="net")
    await site.mlflow.registry.versions.create("net", f"runs:/{run_id}/model", run_id=run_id)
    assert await site.native("net@1") == await site.proxied(await site.download_uri("net@1")) == MODEL
    await assert_intact(site, tmp_path)


@pytest.mark.parametrize("reason", ["unrecorded", "busy run"])
async def test_files_without_a_known_digest_are_read_for_the_manifest(site, monkeypatch, reason):
    run = await run_with_model(site, "uploaded")
    (site.root / (await site.uri(run, "model/old")).removeprefix("mlflow-artifacts:/")).write_bytes(b"old")
    if reason == "busy run":
        monkeypatch.setattr(version_files, "CONDITIONAL_ATTEMPTS", 0)
    assert await site.version(await site.register(run, "model")) == MODEL | {"old": b"old"}


@kinds("uploaded", "logged in a parent", "mixed")
async def test_a_large_manifest_is_stored_with_the_files_and_removed_with_them(site, tmp_path, monkeypatch, kind):
    monkeypatch.setattr(manifests, "INLINE_BYTES_MAX", 100)
    run = await run_with_model(site, kind)
    version = await site.register(run, source_in(kind))
    await site.put(run, f"{source_in(kind)}/MLmodel", b"patched")
    await site.md.gc(grace_s=0, unregistered=True)
    assert "external" in (await site.md.resolve(version)).custom[MANIFEST]
    assert await site.version(version) == MODEL | {"MLmodel": b"patched"}
    await assert_intact(site, tmp_path)
    await site.mlflow.runs.delete(run)
    await site.call("DELETE", "registered-models/delete", name="net")
    await site.md.gc(grace_s=0)
    assert contents(site.root) == []


@pytest.mark.parametrize("has_length", [True, False])
async def test_a_large_upload_is_verified_block_by_block(site, monkeypatch, has_length):
    monkeypatch.setattr(hashing, "BLOCK_BYTES_MIN", 1)
    monkeypatch.setattr(hashing, "TARGET_BYTES_MAX", 1 << 20)
    run, content = await site.new_run(), random.Random(1).randbytes((2 << 20) + 5)

    async def chunks():
        for start in range(0, len(content), 300_000):
            yield content[start : start + 300_000]

    await site.put(run, "model/w", content if has_length else chunks())
    version = await site.register(run, "model")
    (file,) = Manifest.of_property((await site.md.resolve(version)).custom[MANIFEST], "").files
    assert [block.size for block in file.blocks] == [1 << 20, 1 << 20, 5]
    assert await site.version(version) == {"w": content}


@pytest.mark.parametrize("count", [3, pytest.param(260, marks=pytest.mark.slow)])
@kinds("uploaded", "uploaded to a training", "logged")
async def test_any_number_of_versions_follow_their_source(site, monkeypatch, kind, count):
    if count < manifests.BATCH_HOLDERS_MAX:
        monkeypatch.setattr(manifests, "BATCH_HOLDERS_MAX", 1)
    run = await run_with_model(site, kind)
    versions = [await site.register(run, "model") for _ in range(count)]
    replace, digests = uploads.Upload._replace, []

    async def observe(self, *arguments):
        digests.append({(await site.md.resolve(version)).digest for version in versions})
        await replace(self, *arguments)

    monkeypatch.setattr(uploads.Upload, "_replace", observe)
    await site.put(run, "model/MLmodel", b"patched")
    assert digests[-1] == {""}
    await site.file("DELETE", f"{await site.download_uri(versions[0])}/data")
    assert len({(await site.md.resolve(version)).digest for version in versions}) == 1
    assert await site.version(versions[-1]) == {"MLmodel": b"patched"}


async def test_a_version_of_one_file_of_a_logged_directory_has_no_other(site):
    run = await site.log(None, "out", {"best.pt": b"best", "last.pt": b"last"})
    version, whole = await site.register(run, "out/best.pt"), await site.register(run, "out")
    await site.put(run, "out/notes", b"n")
    assert await site.version(version) == b"best"
    await site.put(run, "out/best.pt", b"patched")
    assert await site.version(version) == (await site.version(whole))["best.pt"] == b"patched"


async def test_a_version_of_one_file_ignores_a_directory_that_takes_its_place(site):
    run = await site.new_run()
    await site.put(run, "net", b"weights")
    version = await site.register(run, "net")
    await site.file("DELETE", await site.uri(run, "net"))
    await site.put(run, "net/other", b"o")
    assert not (await site.md.resolve(version)).digest


async def test_a_hidden_file_is_still_downloaded_by_its_name(site):
    run = await site.log(None, "a/b", b"below")
    await site.log(run, "a", b"file")
    assert await site.native(run, "a/b") == b"below"


async def test_a_version_of_0_4_0_that_lies_partly_outside_the_root_says_so(site, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(laptop := tmp_path / "laptop"))
    run_id = (await site.md.get(await run_with_model(site, "mixed"))).mlflow_id
    await site.call("POST", "registered-models/create", name="net")
    await site.mlflow.registry.versions.create("net", f"runs:/{run_id}/model", run_id=run_id)
    with pytest.raises(Refused, match=f"404 .*{laptop}"):
        await site.download_uri("net@1")


async def test_a_download_does_not_read_the_records_of_all_files(site, monkeypatch):
    monkeypatch.setattr(manifests, "INLINE_BYTES_MAX", 100)
    run = await run_with_model(site, "uploaded")
    await site.put(run, "deleted", b"d")
    await site.md.delete((await site.md.files(run))["deleted"], remove_files=False)
    uri = await site.download_uri(await site.register(run, "model"))
    monkeypatch.delattr("synod.metadata.maintenance.space.released.FileGroup")
    assert await site.proxied(uri) == MODEL
