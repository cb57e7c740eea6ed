"""`synod backup --all`, and restoring, rehearsing and pruning its snapshots."""

import hashlib
import json
import os
import shutil
import tarfile
import time
from pathlib import Path

import fsspec
import msgspec
import pytest

from replica.client import connect
from replica.node.clients.access import hash_token
from replica.storage.snapshots.backup import BackupFooter, BackupHeader
from synod.cli import backup as backup_command
from synod.complete_backup import creation, locks, scratch
from synod.complete_backup.locks import RepositoryLock
from synod.complete_backup.pruning import prune
from synod.complete_backup.snapshots import VERSION, CompleteBackups, CompleteSnapshot, StoreFiles
from synod.metadata import Metadata
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.artifact_root import RootLocator
from synod.metadata.traces.model import Span, Trace, TraceInfo
from synod.metadata.traces.store import open_traces
from synod.metadata.tracking.artifacts import files
from synod.metadata.transfer.backup import owners
from synod.metadata.transfer.backup.repository import BackupError
from tests.integration.deploy.restore_support import synod
from tests.support.containers import PROJECT
from tests.support.nodes import shared_nodes
from tests.support.restores import restorable_store
from tests.support.traces import read_traces
from tests.unit.metadata.transfer.backup.backup_support import upload
from tests.unit.metadata.transfer.backup.saved_views_support import save, views
from tests.unit.metadata.transfer.backup.support import NOTES, content_of, files_in, train


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("home", "artifacts"):
        monkeypatch.setenv(f"SYNOD_{name.upper()}", str(tmp_path / name))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    return tmp_path / "artifacts"


@pytest.fixture
def cluster(root, tmp_path, monkeypatch):
    with restorable_store(tmp_path) as store:
        monkeypatch.setenv("SYNOD_ENDPOINTS", store.url)
        yield store


@pytest.fixture
def vision(cluster):
    md = Metadata(cluster.connect(), prefix="vision/")
    train(md, "a")
    return md


def back_up(options="", status=0):
    return json.loads(synod(f"backup backup --all --json {options}", status).stdout)


def blob_of(content):
    return next(Path("backup").rglob(hashlib.sha256(content).hexdigest()), None)


def add_trace(md):
    async def write(store):
        experiment = await MlflowStore(md._inner(store), root_uri()).experiments.create("traced")
        traces = await open_traces(md._inner(store).backend)
        trace = Trace(
            TraceInfo(trace_id="tr-1", time_ms=1), [Span(trace_id=b"1" * 16, span_id=b"1" * 8)], {"a.png": b"image"}
        )
        await traces.write_all(int(experiment), [trace])

    md.store.call(write)


def traces_of(md):
    async def read(store):
        inner = md._inner(store)
        return [trace async for _, trace in read_traces(await open_traces(inner.backend), await inner.revision())]

    return md.store.call(read)


def lasting_keys(store):
    return [item for item in store.range(prefix="") if not item.lease]


@pytest.mark.heavy
def test_everything_is_restored_with_its_ids(cluster, vision, root, tmp_path, monkeypatch):
    monkeypatch.setattr(files, "MANIFEST_BYTES_MAX", 0)
    nlp = Metadata(vision.store, prefix="nlp/")
    train(nlp, "b", b"other")
    nlp.publish(nlp.draft("dataset", "people", data={"id": [1, 2]}))
    add_trace(nlp)
    vision.store.put("plain", "1")
    vision.store.auth.add_user("ann", None)
    keys, before = lasting_keys(vision.store), files_in(root) | files_in(tmp_path / "data")
    assert [store["prefix"] for store in back_up()["stores"]] == ["nlp/", "vision/"]
    train(vision, "lost")
    shutil.rmtree(root)
    shutil.rmtree(tmp_path / "data")

    untouched = files_in(Path("backup")), vision.revision()
    assert "1 user," in synod("restore backup --rehearse").stdout
    assert (untouched, root.exists()) == ((files_in(Path("backup")), vision.revision()), False)
    assert "--files" in synod("restore backup --endpoints file:new").stderr
    synod("restore backup --files")
    assert files_in(root) | files_in(tmp_path / "data") == before
    assert "copied 0 of" in synod("restore backup --files").stdout
    with connect("file:new") as restored:
        assert lasting_keys(restored) == keys
        assert Metadata(restored, prefix="nlp/").check_files().faults == []
    piped = synod("restore backup --extract -").stdout_bytes
    assert "has no files" in synod("restore - --rehearse", input=piped).stderr

    shutil.rmtree(root)
    for line in synod("restore backup --files --artifacts moved").stdout.split("root:\n")[1].splitlines():
        synod(line.removeprefix("synod ") + " --endpoints file:new")
    with connect("file:new") as restored:
        assert Metadata(restored, prefix="nlp/").check_files().faults == []
        assert content_of(Metadata(restored, prefix="vision/").resolve("net@best")) == b"weights0"


@pytest.mark.heavy
def test_one_store_is_taken_from_a_complete_backup_without_the_others_files(cluster, vision, root, tmp_path):
    nlp = Metadata(vision.store, prefix="nlp/")
    train(nlp, "b", b"other")
    add_trace(nlp)
    nlp.define_type("Data")
    nlp.put_artifact("Data", uri=str(root / "stores"))
    save(nlp, "all", "/runs")
    traces, name = traces_of(nlp), back_up()["snapshot"]
    shutil.rmtree(root)
    assert synod("md restore backup --list").stdout.split() == [name]
    assert "'nlp/', 'vision/'" in synod("md restore backup", 1).stderr
    assert "another key prefix" in synod("md restore backup --from-prefix nlp/ --prefix copy/", 1).stdout
    copy = Metadata(vision.store, prefix="copy/")
    assert (content_of(copy.resolve("net@best")), traces_of(copy)) == (b"other0", traces)
    assert views(copy) == {"all": "/runs"}
    assert b"weights0" not in files_in(root).values()
    synod("md restore backup --prefix vision/")
    assert ([run.name for run in vision.find("Train")], vision.check_files().faults) == (["a"], [])


def after_the_keys(monkeypatch, action):
    write = backup_command._write

    def write_and_act(*arguments, **options):
        summary = write(*arguments, **options)
        action()
        return summary

    monkeypatch.setattr(backup_command, "_write", write_and_act)


@pytest.mark.heavy
def test_the_files_are_those_of_the_saved_keys_whatever_happens_afterwards(vision, monkeypatch):
    vision.alias("net@best", None)

    def change():
        vision.delete(vision.by_name("Train", "a"))
        vision.gc(grace_s=0)
        train(vision, "later", b"later")
        vision.store.compact(vision.revision())

    after_the_keys(monkeypatch, change)
    assert back_up()["copied_files"] == 3
    assert (blob_of(b"a") is not None, blob_of(b"later")) == (True, None)


@pytest.mark.heavy
def test_a_store_that_appears_after_the_pins_is_pinned_too(vision, monkeypatch):
    async def find_none(_store):
        return []

    pins = []
    monkeypatch.setattr(creation, "find_prefixes", find_none)
    after_the_keys(monkeypatch, lambda: pins.append(vision.store.count("vision/P/")))
    assert (back_up()["copied_files"], pins, vision.store.count("vision/P/")) == (3, [0, 1], 0)


@pytest.mark.heavy
def test_an_overwritten_file_is_a_warning_and_is_replaced_only_on_request(vision, root, monkeypatch):
    run = vision.by_name("Train", "a")
    upload(vision, run, path := root / "0" / run.mlflow_id / "artifacts" / "last.ckpt", b"first")
    after_the_keys(monkeypatch, lambda: upload(vision, run, path, b"second"))
    assert "overwritten" in back_up()["warnings"][0]
    assert "overwritten" in synod("restore backup --rehearse").stderr
    path.write_bytes(b"third!")
    (logged := next(root.rglob("0.bin"))).write_bytes(b"uploaded")  # to the directory of a version
    assert "last.ckpt has other content" in synod("restore backup --files", 1).stdout
    assert (path.read_bytes(), logged.read_bytes()) == (b"third!", b"uploaded")
    synod("restore backup --files --replace")
    assert (path.read_bytes(), content_of(vision.resolve("net@1"))) == (b"second", b"weights0")


@pytest.mark.heavy
def test_clients_reach_the_recorded_root_after_its_files_are_restored(cluster, vision, root, tmp_path, monkeypatch):
    def locate():
        return vision.store.call(lambda store: RootLocator(store, "vision/").locate(write=True))

    synod(f"md root {root} --prefix vision/")
    monkeypatch.delenv("SYNOD_ARTIFACTS")
    back_up()
    shutil.rmtree(root)
    synod("restore backup --files")
    assert locate() == (root_uri(root), None)
    shutil.rmtree(root)
    for line in synod("restore backup --files --artifacts moved").stdout.split("root:\n")[1].splitlines():
        synod(line.removeprefix("synod "))
    assert locate() == (root_uri(tmp_path / "moved"), None)


@pytest.mark.heavy
@pytest.mark.parametrize("remote", [False, True])
def test_backups_are_incremental_and_pruning_keeps_what_the_others_need(vision, tmp_path, remote):
    location = f"memory:/{tmp_path}/backup" if remote else "backup"
    blobs = CompleteBackups(location).repository.directory("blobs")

    def add():
        return json.loads(synod(f"backup {location} --all --keep 2 --json").stdout)

    def has(content):
        return any(name.endswith(hashlib.sha256(content).hexdigest()) for name in blobs.files())

    first = add()
    vision.delete(vision.files(vision.by_name("Train", "a"))[NOTES])
    train(vision, "b")
    second = add()
    assert (first["copied_files"], second["copied_files"], has(b"a")) == (3, 1, True)
    third = add()
    assert (third["copied_files"], third["pruned"]["snapshots"], has(b"a")) == (0, [first["snapshot"]], False)
    assert len(synod(f"restore {location} --list").stdout.splitlines()) == 2
    synod(f"restore {location} --rehearse --snapshot {second['snapshot']}")


@pytest.mark.heavy
def test_damage_is_found_by_a_rehearsal_and_repaired_on_request(vision):
    name = back_up()["snapshot"]
    blob_of(b"a").write_bytes(b"b")
    blob_of(b"weights0").unlink()
    output = synod("restore backup --rehearse", 1).stdout
    assert (output.count("is damaged"), output.count("is missing")) == (1, 1)
    backups = CompleteBackups("backup")
    Path(backups.repository.blob(backups.read(name).keys[0]).path).write_bytes(b"")
    assert "damaged" in synod("restore backup --endpoints file:new", 1).stderr
    assert not Path("new").exists()
    snapshot = backups.read(back_up("--repair")["snapshot"])
    synod("restore backup --rehearse")
    backups.add(msgspec.structs.replace(snapshot, stores=[msgspec.structs.replace(snapshot.stores[0], catalog=[])]))
    assert "lacks 2 of its files" in synod("restore backup --rehearse", 1).stdout


@pytest.mark.heavy
def test_only_a_backup_with_all_its_files_is_reported_to_the_replicas(cluster, vision, root, monkeypatch):
    recorded = []
    monkeypatch.setattr("replica.storage.data_directory.DataDirectory.record_backup", lambda _: recorded.append(1))
    (path := next(root.rglob("0.bin"))).unlink()
    assert (len(back_up(status=1)["problems"]), recorded) == (1, [])
    path.write_bytes(b"weights0")
    assert (back_up()["problems"], recorded) == ([], [1])
    assert Path("backup/cluster").stat().st_mode & 0o077 == 0


@pytest.mark.heavy
def test_a_stopped_store_and_the_backup_of_one_store_are_rehearsed_too(root):
    with connect("file:store") as store:
        train(Metadata(store), "a")
        Metadata(store).backup("one")
    assert back_up("--endpoints file:store")["copied_files"] == 3
    shutil.rmtree(root)
    for location in ("backup", "one"):
        assert "verified 3 files: the backup can be restored" in synod(f"restore {location} --rehearse").stdout
    assert not root.exists()


@pytest.mark.heavy
def test_odd_keys_and_addresses_keep_no_other_store_from_being_saved_and_restored(vision, root, tmp_path):
    for prefix, layout in [("site/", "wide"), ("later/", "99"), ("damaged/", "3")]:
        vision.store.put(f"{prefix}layout", layout)
        vision.store.put(f"{prefix}types", "1")
    vision.store.put(f"damaged/o/{1:016x}", "nonsense")
    vision.define_type("Data")
    for name in ("dotted", "linked"):
        (root / name).mkdir()
        (root / name / "file").write_text(name)
        vision.put_artifact("Data", uri=f"{root}/./{name}/file")
    assert [problem.split()[0] for problem in back_up(status=1)["problems"]] == ["damaged/", "later/"]
    assert "vision/ checked" in synod("restore backup --rehearse", 1).stdout
    shutil.rmtree(root)
    root.mkdir()
    (outside := tmp_path / "outside").mkdir()
    (root / "linked").symlink_to(outside)
    assert "linked/file is not restored" in synod("restore backup --files", 1).stdout
    assert (content_of(vision.resolve("net@1")), (root / "dotted/file").read_text()) == (b"weights0", "dotted")
    assert not any(outside.iterdir())


@pytest.mark.heavy
def test_the_timers_command_prunes_and_refuses_a_reader(root, tmp_path):
    entries = (f'[[tokens]]\nname = "{r}"\nsha256 = "{hash_token(r)}"\nrole = "{r}"\n' for r in ("admin", "read"))
    Path("tokens.toml").write_text("".join(entries))
    line = (PROJECT / "deploy/systemd/synod-backup-all.service").read_text().split("env synod ")[1].splitlines()[0]
    command = line.replace("${BACKUPS_LOCATION}", "backup").replace("${BACKUPS_KEPT}", "1")
    with shared_nodes(tmp_path, 1, security__tokens="tokens.toml") as url:
        for token, status, message in [("admin", 0, "pruned 0"), ("admin", 0, "pruned 1"), ("read", 1, "the users")]:
            assert message in synod(command, status, env={"SYNOD_ENDPOINTS": url, "SYNOD_TOKEN": token}).output


@pytest.mark.parametrize("version", range(1, VERSION + 1))
def test_a_sample_of_each_format_is_restored(root, tmp_path, version):
    with tarfile.open(PROJECT / "tests" / "formats" / "complete-backup" / f"{version}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    assert "1 user," in synod("restore backup --endpoints file:new").stdout
    assert "copied 5 of 5" in synod(f"restore backup --files --artifacts {root}").stdout
    with connect("file:new") as store:
        md = Metadata(store, prefix="vision/")
        assert (store.get("plain").value, content_of(md.resolve("net@best"))) == (b"1", b"weights0")
        assert [trace.files for trace in traces_of(md)] == [{"a.png": b"image"}]


@pytest.mark.heavy
def test_a_survivor_is_backed_up_with_the_files_in_its_recorded_root(cluster, vision, root, tmp_path, monkeypatch):
    (path := root / "table.csv").write_text("1")
    vision.define_type("Data")
    vision.put_artifact("Data", uri=str(path))
    synod(f"md root {root} --prefix vision/")
    monkeypatch.delenv("SYNOD_ARTIFACTS")
    reports = [back_up(), back_up("--no-quorum")]
    data = cluster._cluster.config(1).data
    cluster.stop()
    reports.append(back_up(f"--data {data}"))
    assert [report["stores"][0]["files"] for report in reports] == [4, 4, 4]
    assert [report["possibly_behind"] for report in reports[:2]] == [False, True]


@pytest.mark.heavy
def test_a_cluster_without_a_total_order_has_only_keys(root, tmp_path):
    with shared_nodes(tmp_path, 1, protocol__name="abd") as url, connect(url) as store:
        store.put("plain", "1")
        assert (back_up(f"--endpoints {url} --keep 1")["keys"]) == 1
    assert "1 key " in synod("restore backup --rehearse").stdout


@pytest.mark.parametrize(
    ("command", "status", "message"),
    [
        ("backup - --all", 2, "excludes"),
        ("backup s3://bucket/backup", 2, "need --all"),
        ("backup backup --all --endpoints 127.0.0.1:1 --timeout 0.05", 5, "127.0.0.1:1"),
        ("restore . --rehearse", 1, "no finished backup"),
        ("restore . --folder new", 1, "no finished backup"),
        ("restore . --files --folder new", 2, "cannot be used"),
        ("restore . --list --files", 2, "exclude"),
        ("restore . --artifacts new", 2, "needs --files"),
        ("restore file --files", 2, "needs the directory"),
    ],
)
def test_a_mistake_is_refused(root, command, status, message):
    assert message in synod(command, status).stderr
    assert (Path("new").exists(), CompleteBackups("backup").names()) == (False, [])


def add_snapshot(backups, revision, cluster="c", problems=()):
    stores = [StoreFiles(prefix="md/", root="/", catalog=[], problems=list(problems))]
    header, footer = BackupHeader(1, cluster, revision), BackupFooter(0, 0, "")
    return backups.add(CompleteSnapshot(header=header, footer=footer, keys=[], stores=stores))


def test_a_cluster_that_came_back_empty_displaces_no_snapshot_and_is_not_restored_by_default(tmp_path):
    backups = CompleteBackups(tmp_path)
    good = add_snapshot(backups, 9)
    assert prune(backups, add_snapshot(backups, 0), 1).snapshots == []
    with pytest.raises(BackupError, match=good):
        backups.choose(None)
    restored = add_snapshot(backups, 1 << 40, "c+0123456789ab")
    assert (prune(backups, restored, 1).snapshots, backups.choose(None)) == ([], restored)


def test_the_error_for_snapshots_of_a_recovered_cluster_says_how_to_end_it(tmp_path):
    backups = CompleteBackups(tmp_path)
    add_snapshot(backups, 9)
    add_snapshot(backups, 1 << 40, "c-2")
    with pytest.raises(BackupError, match="If c-2 has replaced c, give its backups a location of their own"):
        backups.choose(None)


def test_the_last_snapshot_with_all_its_files_is_never_pruned(tmp_path):
    backups = CompleteBackups(tmp_path)
    names = [add_snapshot(backups, 1, problems=["missing"] * lacking) for lacking in (0, 0, 1, 1)]
    assert prune(backups, names[-1], 1).snapshots == [names[0], names[2]]


def test_nothing_is_pruned_beside_a_backup_or_a_damaged_snapshot(tmp_path):
    backups = CompleteBackups(tmp_path)
    old, new = add_snapshot(backups, 1), add_snapshot(backups, 2)
    with RepositoryLock(backups.repository, "backup"):
        (part,) = backups.repository.save_lines([b"1\n"], verify=False)
        assert prune(backups, new, 1).postponed
    damaged = tmp_path / "cluster" / "snapshots" / f"{add_snapshot(backups, 3)}.json"
    damaged.write_text(damaged.read_text().replace('"c"', '"d"'))
    with pytest.raises(BackupError, match="nothing was pruned"):
        prune(backups, new, 1)
    damaged.unlink()
    assert Path(backups.repository.blob(part).path).exists()
    (killed := tmp_path / "cluster" / "locks" / f"backup-{'0' * 32}").touch()
    os.utime(killed, (0, time.time() - 2 * locks.STALE_S))
    assert prune(backups, new, 1).snapshots == [old]
    assert (Path(backups.repository.blob(part).path).exists(), killed.exists()) == (False, False)


def test_a_backup_waits_for_pruning_and_adds_no_snapshot_if_its_lock_has_lapsed(cluster, monkeypatch):
    backups, waits = CompleteBackups("backup"), []
    pruning = RepositoryLock(backups.repository, "prune").__enter__()
    monkeypatch.setattr(locks, "sleep", lambda _: waits.append(pruning.__exit__()))
    after_the_keys(monkeypatch, lambda: monkeypatch.setattr(locks, "STALE_S", 0))
    assert "could not be renewed" in synod("backup backup --all", 1).stderr
    assert (len(waits), backups.names()) == (1, [])


@pytest.mark.heavy
def test_no_backup_is_written_where_a_console_would_serve_it(vision, root):
    before = files_in(root)
    assert "inside the artifact root" in synod(f"backup {root / 'saved'} --all", 1).stderr
    assert files_in(root) == before
    synod(f"backup {root}-saved --all")


@pytest.mark.heavy
def test_a_damaged_data_set_of_the_right_size_is_restored_in_an_object_store(vision, tmp_path):
    vision.publish(vision.draft("dataset", "people", data={"id": [1, 2]}))
    back_up()
    restore = f"restore backup --files --artifacts memory:/{tmp_path}/bucket"
    synod(restore)
    bucket = fsspec.filesystem("memory")
    (path,) = bucket.glob(f"{tmp_path}/bucket/**/*.parquet")
    content = bucket.cat(path)
    bucket.pipe(path, bytes(len(content)))
    synod(restore)
    assert bucket.cat(path) == content


@pytest.mark.heavy
def test_only_files_outside_the_root_may_be_missing_and_only_on_request(vision, root, tmp_path, monkeypatch):
    with monkeypatch.context() as member:
        member.setenv("SYNOD_ARTIFACTS", str(tmp_path / "laptop"))
        train(vision, "b", b"private")
    shutil.rmtree(tmp_path / "laptop")
    assert "--allow-missing-external" in synod("backup backup --all", 1).stderr
    report = back_up("--allow-missing-external")
    assert (report["problems"], len(report["warnings"])) == ([], 3)
    assert "laptop" in synod("restore backup --rehearse").stderr
    assert "laptop" in synod("restore backup --files").stderr
    assert len(back_up("--allow-missing-external --include laptop", 1)["problems"]) == 3
    train(vision, "c", b"lost")
    shutil.rmtree(root)
    synod(f"md root {tmp_path} --prefix vision/")  # a job's wrong --artifacts excuses nothing in the recorded root
    assert len(back_up("--allow-missing-external --artifacts other", 1)["problems"]) == 6


@pytest.mark.heavy
def test_pruning_keeps_the_last_copy_of_an_unreachable_file_while_its_object_exists(vision, tmp_path, monkeypatch):
    with monkeypatch.context() as member:
        member.setenv("SYNOD_ARTIFACTS", str(tmp_path / "laptop"))
        member.setattr(files, "MANIFEST_BYTES_MAX", 0)  # so the store alone does not tell the digests
        run = train(vision, "b", b"private")
    first, last = back_up()["snapshot"], back_up()["snapshot"]
    shutil.rmtree(tmp_path / "laptop")
    shutil.rmtree(tmp_path / "cache", ignore_errors=True)
    options = "--allow-missing-external --keep 1"
    assert back_up(options)["pruned"]["snapshots"] == [first]
    assert back_up(options)["pruned"]["last_copies"] == [last]
    synod(f"restore backup --files --snapshot {last}")
    assert content_of(vision.resolve("net@best")) == b"private0"
    vision.alias("net@best", None)
    vision.delete(run)
    assert last in back_up(options)["pruned"]["snapshots"]


@pytest.mark.heavy
def test_the_catalog_is_the_same_in_batches(vision, root, monkeypatch):
    """One artifact names a directory above that of a run, which lies in another batch."""
    run = vision.find("Train").items[0]
    info = vision.store.call(lambda store: MlflowStore(vision._inner(store), root_uri()).runs.info(run.mlflow_id))
    for run_id in (run.mlflow_id, "f" * 32):
        directory = root / info.experiment_id / run_id / "artifacts"
        directory.mkdir(parents=True)
        (directory / "file").write_text(run_id)
    vision.define_type("Directory")
    vision.put_artifact("Directory", name="above", uri=str(root / info.experiment_id))
    back_up()
    monkeypatch.setattr(owners, "BATCH_OWNERS_MAX", 1)
    back_up()
    backups = CompleteBackups("backup")
    whole, batched = (backups.read(name).stores[0].catalog for name in backups.names())
    assert len(batched) > len(whole)
    entries = list(backups.catalog(batched))
    assert entries == list(backups.catalog(whole))
    assert [file.name for each in entries for file in each.files if file.is_foreign] == [f"{'f' * 32}/artifacts/file"]


@pytest.mark.heavy
def test_files_are_listed_from_few_of_the_keys_also_of_a_nested_store(vision):
    prefixes = ["vision/", "vision/f/", "vision/nested/"]
    for prefix in prefixes[1:]:
        train(Metadata(vision.store, prefix=prefix), "b")
    synod("backup keys")
    assert scratch.find_stores(Path("keys")) == prefixes
    with scratch.file_index(Path("keys"), prefixes) as (index, _):
        for prefix in prefixes:
            assert index.count(prefix=f"{prefix}o/") == vision.store.count(prefix=f"{prefix}o/") > 0
        for family in ("vision/a/", "vision/x/", "vision/f/a/"):
            assert index.count(prefix=family) == 0 < vision.store.count(prefix=family)


@pytest.mark.heavy
def test_a_store_that_the_skip_scan_misses_keeps_its_files_and_is_backed_up(vision, root):
    for number in range(40):
        vision.store.put(f"vision/f/{number:016x}", "")
    before = set(root.rglob("*"))
    train(Metadata(vision.store, prefix="vision/f/0000x/"), "b")
    files = set(root.rglob("*")) - before
    assert vision.store.call(creation.find_prefixes) == ["vision/"]
    synod("md gc --all --grace 0s")
    assert files <= set(root.rglob("*"))
    saved = {store["prefix"]: store["files"] for store in back_up()["stores"]}
    assert saved["vision/f/0000x/"] == saved["vision/"] > 0


@pytest.mark.heavy
def test_only_the_traces_in_a_members_own_root_may_be_missing(vision, root, tmp_path, monkeypatch):
    for prefix in ("private/", "shared/"):
        synod(f"md root {root} --prefix {prefix}")
    add_trace(Metadata(vision.store, prefix="shared/"))
    with monkeypatch.context() as member:
        member.setenv("SYNOD_ARTIFACTS", str(tmp_path / "laptop"))
        add_trace(Metadata(vision.store, prefix="private/"))
    last = back_up()["snapshot"]
    shutil.rmtree(tmp_path / "laptop")
    assert back_up("--allow-missing-external --keep 1")["pruned"]["last_copies"] == [last]
    assert "laptop" in synod("restore backup --rehearse").stderr
    assert "--allow-missing-external" in synod("backup backup --all", 1).stderr
    next(root.rglob("*.json.gz")).unlink()
    (problem,) = back_up("--allow-missing-external", 1)["problems"]
    assert problem.startswith("shared/ trace")


@pytest.mark.heavy
def test_backups_fail_if_the_environment_overrides_the_recorded_root(cluster, vision, root, tmp_path):
    (tmp_path / "shared").mkdir()
    synod(f"md root {tmp_path / 'shared'} --prefix vision/")
    (problem,) = back_up(status=1)["problems"]
    assert problem.startswith("vision/")
    assert f"SYNOD_ARTIFACTS is {root}" in problem
    assert back_up(f"--artifacts {root}")["problems"] == []
    synod(f"md backup one --prefix vision/ --artifacts {root}")
    with pytest.raises(ValueError, match="SYNOD_ARTIFACTS is"):
        Metadata(cluster.connect(), prefix="vision/").backup(tmp_path / "one")


@pytest.mark.heavy
def test_a_store_with_a_corrupt_key_fails_the_backup_and_spares_the_other_stores(vision):
    train(Metadata(vision.store, prefix="nlp/"), "b", b"other")
    objects = vision.store.call(lambda inner: inner.range(prefix=vision._inner(inner).keys.objects).all())
    vision.store.put(objects[0].key, b"\xc1")
    (problem,) = back_up(status=1)["problems"]
    assert problem.startswith("vision/")
    assert blob_of(b"other0")
