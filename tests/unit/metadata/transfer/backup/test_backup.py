"""Backups of metadata with files, and their restoration."""

import hashlib
import itertools
import json
import random
import shutil

import fsspec
import msgspec
import pytest

from synod.datasets.content import ContentError, UnsafeName
from synod.metadata.storage.database import Database
from synod.metadata.tracking.artifacts import files
from synod.metadata.transfer.backup import creation, repository
from synod.metadata.transfer.backup.repository import BackupError, CatalogEntry, Repository
from tests.unit.metadata.transfer.backup.backup_support import upload

from .support import NOTES, content_of, files_in, train

pytestmark = pytest.mark.heavy


class Interrupted(Exception):
    pass


@pytest.fixture
def backup(tmp_path):
    return tmp_path / "backup"


def blob_of(backup, content):
    return next(backup.rglob(hashlib.sha256(content).hexdigest()))


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("manifest_bytes", [0, files.MANIFEST_BYTES_MAX])
def test_a_laptops_runs_join_those_of_a_team(md, team, root, tmp_path, monkeypatch, *, remote, manifest_bytes):
    monkeypatch.setattr(files, "MANIFEST_BYTES_MAX", manifest_bytes)
    monkeypatch.setattr(creation, "ENTRY_FILES_MAX", 1)
    base = f"memory:/{tmp_path}" if remote else tmp_path
    train(md, "mine", b"mine")
    md.publish(md.draft("dataset", "people", data={"id": [1, 2]}))
    assert md.backup(f"{base}/backup").problems == []
    shutil.rmtree(root)
    shutil.rmtree(tmp_path / "data")
    monkeypatch.setenv("SYNOD_ARTIFACTS", f"{base}/team")
    train(team, "theirs", b"theirs")
    report = team.restore(f"{base}/backup")
    assert (report.problems, report.imported.renamed) == ([], ["net@1 is net@2 here"])
    assert [content_of(team.resolve(name)) for name in ("net@best", "net@2")] == [b"theirs0", b"mine0"]
    run = team.by_name("Train", "mine")
    assert content_of(team.files(run)[NOTES]) == b"mine"
    assert list(team.metric(run, "loss")) == list(md.metric(md.by_name("Train", "mine"), "loss"))
    assert team.open("people").to_arrow().to_pydict() == {"id": [1, 2]}
    assert team.check_files().faults == []
    again = team.restore(f"{base}/backup")
    assert (again.copied_files, +again.imported.added) == (0, {})


def test_a_backup_reads_and_copies_only_what_is_new(lab, team, root, backup, monkeypatch):
    train(lab, "a")
    (table := root / "table.csv").write_text("1")
    lab.put_artifact("Data", uri=str(table))
    first = lab.backup(backup)
    train(lab, "b")
    hashed, hash_file = [], creation.hash_file
    monkeypatch.setattr(creation, "hash_file", lambda source: hashed.append(source) or hash_file(source))
    second = lab.backup(backup)
    assert (first.copied_files, second.files, second.copied_files, hashed) == (4, 5, 1, [])
    table.write_text("22")
    assert lab.backup(backup).copied_files == 1
    team.restore(backup, snapshot=first.snapshot)
    assert [run.name for run in team.find("Train")] == ["a"]
    assert team.restore(backup).copied_files == 3
    assert [content_of(version) for version in team.versions("net")] == [b"weights0"] * 2


def test_snapshots_share_unchanged_metadata(backup, monkeypatch):
    monkeypatch.setattr(repository, "PART_BYTES", 1000)
    lines = [b'"line %d"\n' % number for number in range(3000)]
    first = list(Repository(backup).save_lines(lines, verify=False))
    second = list(Repository(backup).save_lines([*lines[:99], b'"new"\n', *lines[99:]], verify=False))
    assert (len(first) > 20, len(set(second) - set(first))) == (True, 1)


def test_a_restore_replaces_the_lost_and_damaged_files_of_its_own_store(md, root, backup):
    train(md, "a")
    md.backup(backup)
    before = files_in(root)
    next(root.rglob("0.bin")).unlink()
    next(root.rglob("1.bin")).write_bytes(b"WEIGHTS1")
    report = md.restore(backup)
    assert (report.copied_files, +report.imported.added, files_in(root)) == (2, {}, before)


def test_a_restore_replaces_a_damaged_file_of_the_right_size_in_an_object_store(md, backup, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", f"memory:/{tmp_path}")
    train(md, "a")
    md.backup(backup)
    bucket = fsspec.filesystem("memory")
    (path,) = bucket.glob(f"{tmp_path}/**/1.bin")
    bucket.pipe(path, b"WEIGHTS1")
    assert (md.restore(backup).copied_files, bucket.cat(path)) == (1, b"weights1")


def test_a_restored_copy_in_the_same_root_has_its_own_files_and_collects_them(md, team, root, backup):
    train(md, "a")
    md.alias("net@best", None)
    md.backup(backup)
    originals = files_in(root)
    for _ in range(2):  # the second time, the first one's directories are condemned
        team.restore(backup)
        team.gc(grace_s=0, unregistered=True, legacy=True)
        run = team.by_name("Train", "a")
        assert (content_of(team.files(run)[NOTES]), team.check_files().faults) == (b"a", [])
        team.delete(run, cascade=True)
        team.gc(grace_s=0)
        assert files_in(root) == originals


def test_a_run_that_is_deleted_during_a_backup_is_saved_whole(md, backup, monkeypatch):
    run = train(md, "a")
    md.alias("net@best", None)
    save_files = creation.SnapshotWriter._save_files

    async def delete_first(writer, *arguments):
        await writer._metadata.delete(run, cascade=True)
        await writer._metadata.gc(grace_s=0)
        return await save_files(writer, *arguments)

    monkeypatch.setattr(creation.SnapshotWriter, "_save_files", delete_first)
    report = md.backup(backup)
    assert (report.files, report.problems, md.gc(grace_s=0).files.count) == (3, [], 3)
    assert [md.restore(backup).imported.added["executions"] for _ in range(2)] == [1, 0]
    assert content_of(md.files(md.by_name("Train", "a"))[NOTES]) == b"a"


def test_the_mlflow_directory_of_a_restored_run_stays_usable(lab, team, root, backup, tmp_path):
    run = lab.put_execution("Train", external_id="a" * 32)
    directory, target = root / "0" / run.external_id / "artifacts", tmp_path / "team"
    for name in ("kept", "deleted"):
        upload(lab, run, directory / name, b"first")
    (directory / "direct").write_bytes(b"no artifact names it")
    lab.delete(lab.files(run)["deleted"], remove_files=False)
    lab.backup(backup)
    team.restore(backup, artifacts=target)
    team.gc(grace_s=0, unregistered=True, artifacts=target)
    direct, kept = sorted(files_in(target))
    upload(team, team.by_external_id(run.external_id), kept, b"second")
    assert team.restore(backup, artifacts=target).imported.conflicts
    assert (direct.name, [content_of(file) for file in team.find("synod.file")]) == ("direct", [b"second"])


def test_an_interrupted_backup_leaves_no_snapshot_and_its_copies_are_reused(md, team, backup):
    train(md, "a", shards=20)

    def interrupt(done, _total):
        if done:
            raise Interrupted

    with pytest.raises(Interrupted):
        md.backup(backup, progress=interrupt)
    with pytest.raises(BackupError, match="no finished backup"):
        team.restore(backup)
    assert 0 < md.backup(backup).copied_files < 21
    assert team.restore(backup).copied_files == 21


def test_a_restore_that_is_interrupted_at_every_write_adds_everything_once(md, team, backup, tmp_path, monkeypatch):
    for name in "ab":
        train(md, name, name.encode())
    md.backup(backup)
    execute, allowed = Database.execute, 0

    async def execute_and_fail(db, operation):
        nonlocal allowed
        result = await execute(db, operation)
        if db.keys.prefix.startswith(b"team") and (allowed := allowed - 1) == 0:
            raise Interrupted
        return result

    with monkeypatch.context() as patch:
        patch.setattr(Database, "execute", execute_and_fail)
        for attempt in itertools.count(1):
            allowed = attempt
            try:
                team.restore(backup, artifacts=tmp_path / "team")
                break
            except Interrupted:
                assert team.check_files().faults == []
    assert attempt > 4
    assert [len(list(team.metric(run, "loss"))) for run in team.find("Train")] == [3, 3]
    assert (content_of(team.resolve("net@best")), len(files_in(tmp_path / "team"))) == (b"b0", 6)


def test_damaged_files_are_reported_and_never_copied(md, team, root, backup, tmp_path):
    train(md, "a")
    next(root.rglob("0.bin")).write_bytes(b"WEIGHTS0")
    (problem,) = md.backup(backup).problems
    assert problem.endswith("0.bin does not match its digest")
    blob_of(backup, b"weights1").write_bytes(b"WEIGHTS1")
    assert len(team.restore(backup, artifacts=tmp_path / "team").problems) == 2
    assert list(files_in(tmp_path / "team").values()) == [b"a"]
    next(root.rglob("0.bin")).write_bytes(b"weights0")
    assert md.backup(backup, verify=True).copied_files == 2
    assert team.restore(backup, artifacts=tmp_path / "team").problems == team.check_files().faults == []


def test_files_outside_the_root_are_saved_only_on_request(lab, root, backup, tmp_path):
    (private := tmp_path / "private").mkdir()
    (private / "table.csv").write_text("1")
    root.mkdir()
    (root / "link").symlink_to(private)
    for directory in (private, root / "link", root / ".." / "private"):
        lab.put_artifact("Data", uri=str(directory / "table.csv"))
    report = lab.backup(backup)
    assert (report.files, len(report.external), len(report.problems)) == (0, 2, 1)
    assert lab.backup(backup, include=[private]).files == 1


@pytest.mark.parametrize("field", ["path", "name", "digest"])
@pytest.mark.parametrize("escape", ["../../../../../../escaped", "{}/escaped", "a\0"])
def test_a_backup_cannot_name_a_path_outside_the_root(md, team, backup, tmp_path, *, field, escape):
    train(md, "a")
    saved = Repository(backup)
    snapshot = saved.read_snapshot(md.backup(backup).snapshot)
    entry = msgspec.to_builtins(next(saved.read_lines(snapshot.catalog, msgspec.json.Decoder(CatalogEntry))))
    (entry if field == "path" else entry["files"][0])[field] = escape.format(tmp_path)
    catalog = list(saved.save_lines([json.dumps(entry).encode()], verify=False))
    saved.add_snapshot(msgspec.structs.replace(snapshot, catalog=catalog))
    with pytest.raises((UnsafeName, BackupError)):
        team.restore(backup, artifacts=tmp_path / "deep" / "deeper" / "team")
    assert (list(tmp_path.rglob("escaped")), (tmp_path / "deep").exists(), team.types()) == ([], False, [])


def test_a_restore_follows_no_link_out_of_the_root(md, team, backup, tmp_path):
    train(md, "a")
    md.backup(backup)
    for name in ("team", "outside"):
        (tmp_path / name).mkdir()
    (tmp_path / "team" / "stores").symlink_to(tmp_path / "outside")
    with pytest.raises(UnsafeName):
        team.restore(backup, artifacts=tmp_path / "team")
    assert list((tmp_path / "outside").iterdir()) == []


def test_damaged_metadata_is_refused_before_anything_is_restored(md, team, backup):
    train(md, "a")
    snapshot = Repository(backup).read_snapshot(md.backup(backup).snapshot)
    (manifest,) = (backup / "snapshots").iterdir()
    parts = [next(backup.rglob(digest.partition(":")[2])) for digest in snapshot.records + snapshot.catalog]
    rng = random.Random(1)
    for path in [manifest, *parts] * 20:
        intact = path.read_bytes()
        cut = rng.randrange(len(intact))
        path.write_bytes(intact[:cut] + rng.choice([b"", b"\xff" + intact[cut:]]))
        with pytest.raises(ContentError, match="damaged"):
            team.restore(backup)
        path.write_bytes(intact)
    for changes, message in [({"records": []}, "incomplete"), ({"version": 3}, "reads up to 2")]:
        Repository(backup).add_snapshot(msgspec.structs.replace(snapshot, **changes))
        with pytest.raises(BackupError, match=message):
            team.restore(backup)
    assert team.types() == []


def test_a_snapshot_must_be_named_if_there_are_backups_of_several_stores(md, team, backup):
    for store in (md, team):
        train(store, "a")
        store.backup(backup)
    with pytest.raises(BackupError, match="several stores"):
        md.restore(backup)
