"""Which files garbage collection removes, and which it never does."""

import random
import shutil

import msgspec
import pytest

from replica.client import connect_async
from replica.files.atomic_files import AtomicFile
from synod.datasets.content import upload
from synod.filestore.sources import local_path
from synod.metadata import AsyncMetadata, InvalidValue, WrongState
from synod.metadata.maintenance.check import check
from synod.metadata.maintenance.space import gc
from synod.metadata.maintenance.space.reports import describe_deletion
from synod.metadata.model import now_ms
from synod.metadata.objects.file_registry import Registration
from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_paths import confined_directory, parse_path, upload_directory
from synod.metadata.storage.file_storage import StoredDirectory
from tests.support.space import contents, create_delete_and_collect, fetch, share, train
from tests.support.sweeps import sweep
from tests.unit.metadata.legacy.old_layout import to_layout_2

pytestmark = pytest.mark.heavy

EVERYTHING = {"grace_s": 0, "unregistered": True, "legacy": True}


def left(report):
    return {reason: size.count for reason, size in report.files_left.items()}


def write_upload(root, directory):
    (path := root.parent / "late").write_bytes(b"late")
    stored = upload(path, root / directory)
    return {"external_id": "f-" + "0" * 32, "properties": stored.properties, "uri": stored.uri, "digest": stored.digest}


async def register(md, run, record):
    await md.backend.db.transact(
        "log artifact", lambda txn: md.backend.models.write_output(txn, run, "late", None, **record)
    )


async def test_rounds_of_deletions_leave_only_audit_history_and_tombstones(md, root):
    await create_delete_and_collect(md, str(root), lambda: sorted(root.rglob("*")), sweep(10))


async def test_files_wait_for_the_grace_period_and_for_backups(md, root, monkeypatch):
    run, stages = await train(md), []
    async with md.backend.files.pin():
        assert left(await md.delete(run.id, cascade=True)) == left(await md.gc(**EVERYTHING)) == {"pinned": 2}
    assert left(await md.gc()) == {"grace": 2}
    monkeypatch.setattr(gc, "now_ms", lambda: now_ms() + 8 * 86_400_000)
    revision = await md.revision()
    assert (await md.gc(dry_run=True)).files.bytes == 11
    assert (await md.revision(), len(contents(root))) == (revision, 2)
    await md.gc(progress=lambda *stage: stages.append(stage))
    assert (contents(root), stages[-2]) == ([], ("collecting files", 0, 2))


@pytest.mark.parametrize("count", [2, 150], ids=["inline manifest", "external manifest"])
async def test_files_that_synod_did_not_write_stay(md, root, tmp_path, count):
    (source := tmp_path / "model" / "shards").mkdir(parents=True)
    for number in range(count):
        (source / str(number)).write_bytes(b"shard")
    async with md.execution("synod.run") as run:
        model = await run.log_model(source.parent, "net")
    shutil.copytree(root, tmp_path / "copy")
    in_copy = await md.draft("model", "copy", uri=model.uri.replace("/artifacts/", "/copy/"))
    for directory in (root, local_path(model.uri), local_path(model.uri).parent.parent):
        (directory / "notes").write_bytes(b"mine")
    (local_path(model.uri) / "link").symlink_to(source)
    await md.delete(run.id, cascade=True)
    await md.purge(in_copy)
    await md.gc(**EVERYTHING)
    (local_path(model.uri) / "link").unlink()
    assert contents(root) == [b"mine"] * 3
    assert contents(source).count(b"shard") == contents(tmp_path / "copy").count(b"shard") == count


async def test_frames_are_collected_unless_the_user_chose_their_location(md, root):
    managed = await md.draft("dataset", "rows", data={"a": [1]})
    chosen = await md.draft("dataset", "rows", data={"a": [1]}, uri=f"{root.parent}/mine/")
    assert (await md.usage()).files["data"].bytes >= len(contents(root)[0])
    for draft in (managed, chosen):
        await md.purge(draft)
    assert not left(await md.gc(**EVERYTHING))
    assert (len(contents(root)), len(contents(root.parent / "mine"))) == (0, 1)


async def test_stores_and_prefixes_that_share_a_root_collect_only_their_own(md, root):
    async with connect_async("memory:") as store:
        theirs = [await train(other) for other in (AsyncMetadata(store), AsyncMetadata(md.store, prefix="team/"))]
    await md.delete((await train(md)).id, cascade=True)
    await md.purge(await md.archive(await share(md, theirs[0].model)))
    await md.gc(**EVERYTHING)
    assert contents(root) == [b"plot"] * 2 + [b"weights"] * 2


async def test_a_copy_of_a_store_has_a_new_id_until_it_adopts_the_old(root, tmp_path):
    async with connect_async(f"file:{tmp_path}/original") as store:
        run = await train(original := AsyncMetadata(store))
        original_id = (await original.usage()).store
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    async with connect_async(f"file:{tmp_path}/copy") as store:
        copy = AsyncMetadata(store)
        await copy.delete(run.id, cascade=True)
        assert (await copy.delete((await train(copy)).id, cascade=True)).files.count == 2
        report = await copy.gc(**EVERYTHING)
        assert (left(report), report.other_stores, fetch(run.model)) == ({"foreign": 2}, [original_id], b"weights")
        await copy.gc(grace_s=0, adopt=original_id)
    assert contents(root / "stores" / original_id) == []


async def test_an_adoption_lasts_until_it_is_withdrawn_and_no_copy_inherits_it(root, tmp_path):
    async with connect_async(f"file:{tmp_path}/original") as store:
        runs = [await train(original := AsyncMetadata(store)) for _ in range(4)]
        original_id = (await original.usage()).store
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    async with connect_async(f"file:{tmp_path}/copy") as store:
        copy = AsyncMetadata(store)
        assert list((await copy.gc(adopt=original_id, dry_run=True)).adopted_once) == [original_id]
        assert left(await copy.delete(runs[0].id, cascade=True)) == {"foreign": 2}
        assert (await copy.gc(grace_s=0, adopt=original_id)).files.count == 2
        assert (await copy.gc(withdraw=original_id, dry_run=True)).adopted == []
    shutil.copytree(tmp_path / "copy", tmp_path / "third")
    async with connect_async(f"file:{tmp_path}/third") as store:
        third = AsyncMetadata(store)
        assert (left(await third.delete(runs[1].id, cascade=True)), (await third.gc(grace_s=0)).adopted) == (
            {"foreign": 2},
            [],
        )
    async with connect_async(f"file:{tmp_path}/copy") as store:
        copy = AsyncMetadata(store)
        await copy.gc(drop_claim=third.backend.files.identity.id)
        assert (await copy.delete(runs[1].id, cascade=True)).files.count == 2
        await copy.delete(runs[2].id, cascade=True, remove_files=False)
        report = await copy.gc(grace_s=0)
        assert (report.files.count, report.adopted) == (2, [original_id])
        mistyped = original_id[:-1] + ("1" if original_id.endswith("0") else "0")
        with pytest.raises(InvalidValue, match=f"{mistyped} is not adopted, but {original_id} is"):
            await copy.gc(withdraw=mistyped)
        for _ in range(2):  # it may be repeated
            report = await copy.gc(withdraw=original_id)
            assert report.adopted == []
            assert f"the files of the store {original_id} are not adopted any more" in describe_deletion(report)
        for _ in range(2):
            assert (await copy.gc(withdraw=original_id, adopt=mistyped)).adopted == [mistyped]
        assert left(await copy.delete(runs[3].id, cascade=True)) == {"foreign": 2}
    assert contents(root / "stores" / original_id) == [b"plot", b"weights"]


async def test_an_unregistered_upload_needs_its_flag_and_a_run_that_is_not_live(md, root):
    await train(md)
    async with md.execution("synod.run") as run:
        record = write_upload(root, upload_directory(md.backend.files.identity.id, run.id, "f-" + "0" * 32))
        assert (await md.gc(**EVERYTHING)).files.count == 0
    assert left(await md.gc(grace_s=0)) == {"unregistered": 1}
    assert left(await md.gc(unregistered=True)) == {"grace": 1}
    assert (await md.gc(**EVERYTHING)).files.count == 1
    with pytest.raises(WrongState, match="removed as garbage"):
        await register(md, run.id, record)


async def test_files_that_an_artifact_of_an_earlier_layout_needs_without_a_reference_are_kept(md, root):
    run = await train(md)
    await register(md, run.id, write_upload(root, "runs/" + "a" * 32))
    version = await share(md, run.file)
    await to_layout_2(md.store, md.keys)
    async for item in md.store.range(prefix=md.keys.registrations):
        stored = msgspec.msgpack.decode(item.value, type=Registration)
        await md.store.put(item.key, encode(msgspec.structs.replace(stored, indexed=False)))
    assert not (await md.delete(run.id, cascade=True)).files.count
    assert len(contents(root)) == 3
    await md.purge(await md.archive(await share(md, run.file)))
    assert left(await md.gc(grace_s=0)) == {"legacy": 1}
    assert contents(root) == [b"late", b"plot"]
    await md.gc(**EVERYTHING)
    assert contents(root) == [fetch(version)]


async def test_files_out_of_reach_are_reported_and_collected_later(md, root, tmp_path, monkeypatch):
    run = await train(md)
    moved = root.rename(tmp_path / "mounted")
    assert left(await md.delete(run.id, cascade=True)) == left(await md.gc(grace_s=0)) == {"unreachable": 2}

    def deny(*_arguments):
        raise PermissionError("read-only")

    with monkeypatch.context() as patch:
        patch.setattr(StoredDirectory, "remove", deny)
        assert "read-only" in (await md.gc(grace_s=0, artifacts=moved)).errors[0]
    await md.gc(artifacts=moved)
    assert contents(moved) == []


async def test_usage_counts_each_file_once_and_ranks_runs_and_experiments(md):
    small, large = await train(md), await train(md, "large", params={"text": "x" * 2000})
    await share(md, small.model)
    usage = await md.usage(limit=1)
    assert {name: size.bytes for name, size in usage.files.items()} == {"files of runs": 8, "models": 14}
    assert [(row.id, row.file_bytes) for row in usage.runs] == [(large.id, 11)]
    assert [(row.label, row.file_bytes) for row in usage.experiments] == [("synod.experiment:large", 11)]
    items = await md.store.range("md/", revision=usage.revision).all()
    assert sum(size.bytes for size in usage.records.values()) == sum(len(item.key + item.value) for item in items)


async def test_invalid_options_are_refused(md):
    for options in (
        {"grace_s": -1},
        {"grace_s": float("nan")},
        {"adopt": ".."},
        {"pattern": "*"},
        {"keep_checkpoints": 0},
    ):
        with pytest.raises(InvalidValue):
            await md.gc(**options)


def test_no_uri_names_a_path_outside_its_group():
    rng, digits = random.Random(1), "a" * 32
    parts = ["..", ".", "", "%2e%2e", "x", "1", "models", f"{digits}/artifacts", f"x-{digits[:16]}", "\ud800"]
    parts.append(upload_directory(f"{digits[:16]}-{digits[:16]}", 1, f"m-{digits}"))
    uris = [rng.choice(["file:///", "s3://b/", "/"]) + "/".join(rng.choices(parts, k=5)) for _ in range(3000)]
    paths = list(filter(None, map(parse_path, uris)))
    assert {path.kind for path in paths} == {"upload", "mlflow", "legacy"}
    assert all(".." not in f"{path.directory}/{path.inner}".split("/") and len(path.group) == 32 for path in paths)


@pytest.mark.parametrize("suffix", ["", "/", "/..", "/*/*/weights", "//{upload}", "/{upload}/x/../"])
async def test_a_version_keeps_the_uploads_below_its_uri(md, root, suffix):
    run, other = await train(md), await train(md)
    directory, _, upload = parse_path(run.model.uri).directory.rpartition("/")
    version = await md.publish(await md.draft("model", "all", uri=f"{root}/{directory}{suffix.format(upload=upload)}"))
    await md.delete(run.id, cascade=True)
    assert (await md.delete(other.id, cascade=True)).files.count == (0 if suffix == "/.." else 2)
    await md.gc(**EVERYTHING)
    assert (fetch(run.model), (await check(md.store)).faults) == (b"weights", [])
    await md.purge(await md.archive(version))
    await md.gc(grace_s=0)
    assert contents(root) == []


async def test_a_users_copy_of_a_frame_stays_although_it_was_published_in_place(md, root, tmp_path):
    frame = await md.draft("dataset", "rows", data={"a": [1]})
    copy = shutil.copytree(root, tmp_path / "copy")
    drafts = [await md.draft("dataset", name, data=next(copy.rglob("*.parquet"))) for name in ("first", "second")]
    beside = shutil.copy(local_path(frame.uri), local_path(frame.uri).with_name("mine.parquet"))
    for draft in (frame, *drafts, await md.draft("dataset", "beside", data=beside)):
        await md.purge(draft)
    for _ in range(2):
        await md.gc(**EVERYTHING)
    assert (len(contents(copy)), list(root.rglob("*.parquet"))) == (1, [beside])


async def test_a_frame_at_a_chosen_location_in_the_root_is_not_legacy(md, root):
    await md.purge(await md.draft("dataset", "rows", data={"a": [1]}, uri=f"{root}/mine/"))
    assert not left(await md.gc(**EVERYTHING))
    assert len(contents(root)) == 1


async def test_files_that_were_deleted_before_a_relocation_are_collected_after_it(md, root, tmp_path):
    await md.delete((await train(md)).id, cascade=True, remove_files=False)
    copy = shutil.copytree(root, tmp_path / "copy")
    await md.relocate(root, copy)
    await md.gc(grace_s=0, artifacts=copy)
    assert (len(contents(copy)), len(contents(root))) == (0, 2)


@pytest.mark.parametrize("way_out", ["link", "../outside"])
async def test_legacy_files_are_not_followed_out_of_the_root(md, root, tmp_path, way_out):
    run, name = await train(md), f"1/{'a' * 32}/artifacts/notes"
    (notes := tmp_path / "outside" / name).parent.mkdir(parents=True)
    notes.write_bytes(b"mine")
    (root / "link").symlink_to(tmp_path / "outside")
    await md.update(run.file, uri=f"{root}/{way_out}/{name}")
    await md.delete(run.id, cascade=True)
    await md.gc(**EVERYTHING)
    assert notes.exists()


@pytest.mark.parametrize("prefix", ["md/", "teams/vision/md/"])
async def test_the_temporary_files_of_killed_uploads_are_removed_after_a_day(md, root, monkeypatch, prefix):
    md = AsyncMetadata(md.store, prefix=prefix)
    await train(md)
    needed, mlflow = contents(root), f"0/{'a' * 32}/artifacts"
    own = [next(root.glob("stores/*/*/*")), root / confined_directory(prefix) / mlflow]
    others = [root / confined_directory("teams/speech/md/") / mlflow, root / "notes"]
    (own if prefix == "md/" else others).append(root / mlflow)
    for directory in own + others:
        directory.mkdir(parents=True, exist_ok=True)
        with AtomicFile(directory / "file").file as file:
            file.write(b"half")
    assert (await md.gc(**EVERYTHING)).files.count == 0
    monkeypatch.setattr(gc, "now_ms", lambda: now_ms() + 2 * 86_400_000)
    assert (await md.gc(dry_run=True)).files.count == (await md.gc()).files.count == len(own)
    assert {path.parent for path in root.rglob("*.part")} == set(others)
    assert len(contents(root)) == len(needed) + len(others)
