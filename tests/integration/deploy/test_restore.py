"""Tests of `synod backup` and `synod restore` on single stores: pipes, schedules, interruptions and the local store."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from deploy import Cluster
from deploy.administration import admin
from replica.backup.online import merge_newest
from replica.backup.retention import next_backup, prune
from replica.client import connect
from replica.client.port import PortOptions
from replica.files.unfinished import MARKER, marked_unfinished
from replica.gateways.etcd import bolt
from replica.kv.export import tombstone
from replica.kv.operations import KeyValue
from replica.node.clients.access import hash_token
from replica.node.seeding import Seed
from replica.storage.data_directory import read_identity
from replica.storage.recovery import open_storage
from replica.storage.snapshots.backup import BackupError, BackupHeader, BackupReader, BackupWriter, write_backup
from replica.storage.state.store import LmdbStore
from synod.metadata.tracking.local import LocalPort
from tests.integration.deploy.restore_support import synod
from tests.support.containers import PROJECT
from tests.support.nodes import shared_nodes

ITEM = KeyValue(b"key", b"value", 1, 1, 1)


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    write_backup(Path("backup"), BackupHeader(1, "c", 1, leases=((5, 600_000),)), [ITEM])
    Path("1.toml").write_text('cluster = "c"\nreplica = 1\ndata = "lib/1"\nmembers = [{replica = 1, peer = "h:1"}]\n')


@pytest.mark.heavy
def test_a_backup_is_piped_into_a_restore():
    synod("restore backup --endpoints file:first")
    assert "MiB freed" in synod("defrag --endpoints file:first").stdout
    piped = synod("backup - --endpoints file:first").stdout_bytes
    assert not Path("-").exists()
    assert json.loads(synod("backup - --verify --json", input=piped).stdout)["leases"] == 1
    assert "cut short" in synod("restore - -c 1.toml", 1, input=piped[:-1]).stderr
    assert "will be open" in synod("restore - -c 1.toml", input=piped).stderr
    assert "--replace" in synod("restore backup -c 1.toml", 1).stderr
    assert "open" not in synod("restore backup -c 1.toml --replace --set security.tokens=tokens.toml").stderr
    assert len({read_identity(data).cluster for data in Path("lib").iterdir()}) == 2


@pytest.mark.parametrize(
    "command", ["restore db --folder new --base-port 0", "restore db -c 1.toml", "backup --verify db"]
)
def test_an_etcd_snapshot_is_referred_to_migrate(command):
    Path("db").write_bytes(bytes(16) + bolt.MAGIC.to_bytes(4, "little") + bytes(4076))
    assert "synod migrate etcd" in synod(command, 1).stderr


@pytest.mark.parametrize(
    ("command", "status", "message"),
    [
        ("restore backup -c 1.toml --set protocol.name=abd", 1, "would drop the backup's leases"),
        ("restore backup --replicas 5", 2, "needs --folder"),
        ("restore backup --endpoints 127.0.0.1:1", 1, "on each of its hosts"),
        ("backup new --endpoints local:typo", 1, "no local store"),
        ("backup new --endpoints file:typo", 1, "not a data directory"),
        ("defrag --endpoints local:typo", 1, "no store"),
        ("backup - --keep 1", 2, "excludes"),
        ("restore 1.toml --replace --endpoints local:", 1, "nothing was restored"),
    ],
)
def test_a_mistake_changes_nothing(command, status, message):
    assert message in synod(command, status).stderr
    assert sorted(path.name for path in Path().iterdir()) == ["1.toml", "backup"]


def test_the_local_store_is_not_restored_unasked():
    synod("restore backup --endpoints local:")
    before = sorted(Path("home").rglob("*"))
    assert "--endpoints local:" in synod("restore backup --replace", 2).stderr
    assert sorted(Path("home").rglob("*")) == before


def test_a_second_restore_needs_another_identity_once_the_first_has_run():
    restore = "restore backup -c 1.toml --replace --set members=1=h:1,2=h:2"
    synod(restore)
    synod(restore)
    open_storage(Path("lib/1"), cluster=read_identity(Path("lib/1")).cluster, replica=1).close()
    before = sorted(Path("lib").iterdir())
    assert "--label" in synod(restore, 1).stderr
    assert sorted(Path("lib").iterdir()) == before
    assert "--label" not in synod(f"{restore} --label second").output


def test_a_restore_without_previous_data_cannot_notice_an_earlier_one_and_says_so():
    restore = "restore backup -c 1.toml --replace --set members=1=h:1,2=h:2"
    assert "--label" in synod(f"{restore} --set data=empty").stdout
    assert "--label" not in synod(f"{restore} --set data=other --label second").stdout


def test_a_backup_is_private_and_is_not_mixed_with_another_of_the_same_name():
    header = BackupHeader(1, "c", 1)
    Path(".new.partial").write_bytes(bytes(1000))
    Path(".new.partial").chmod(0o644)
    first = BackupWriter(Path("new"), header)
    try:
        with pytest.raises(BackupError, match="another backup"):
            write_backup(Path("new"), header, [ITEM])
        first.finish()
    finally:
        first.abandon()
    assert "0 keys" in synod("backup new --verify").stdout
    assert Path("new").stat().st_mode & 0o777 == 0o600


def test_an_interrupted_restore_never_becomes_an_empty_store_or_displaces_one(monkeypatch):
    def interrupted(command):
        def interrupt(*_):
            raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(Seed, "fill", interrupt)
            synod(command, 1)

    interrupted("restore backup -c 1.toml")
    assert "has not finished" in synod("format -c 1.toml", 2).stderr
    synod("restore backup -c 1.toml")
    identity = read_identity(Path("lib/1"))
    interrupted("restore backup -c 1.toml --replace")
    assert [read_identity(data) for data in Path("lib").iterdir()] == [identity]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_leaves_the_files_to_the_service_user():
    Path("lib").mkdir()
    os.chown("lib", 1234, 1234)
    synod("restore backup -c 1.toml")
    assert {path.stat().st_uid for path in Path("lib").rglob("*")} == {1234}


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("was_moved_aside", [False, True])
def test_roots_repeat_leaves_the_files_to_the_service_user_too(monkeypatch, was_moved_aside):
    def interrupt(*_):
        raise KeyboardInterrupt

    Path("lib").mkdir()
    if was_moved_aside:  # as a replacing restore leaves it between its two renames
        Path("lib/.1.restoring").mkdir()
        Path("lib/.1.restoring", MARKER).touch()
        os.chown("lib/.1.restoring", 1234, 1234)
    else:
        os.chown("lib", 1234, 1234)
    with monkeypatch.context() as patch:
        patch.setattr(Seed, "fill", interrupt)
        synod("restore backup -c 1.toml --replace", 1)
    synod("restore backup -c 1.toml --replace")
    assert {path.stat().st_uid for path in Path("lib").rglob("*")} == {1234}


@pytest.mark.parametrize("content", ["chapter 3\n", "", "\n"])
def test_a_wipe_spares_a_directory_with_a_users_file_of_the_markers_name(content):
    Path(MARKER).write_text(content)
    synod("cluster down --wipe --folder .", 1)
    synod("restore backup --folder . --base-port 0", 1)
    synod("restore backup -c 1.toml --set data=.", 1)
    assert (Path("1.toml").exists(), Path(MARKER).read_text()) == (True, content)


@pytest.mark.parametrize(("target", "others"), [("--folder lib/1 --base-port 0", []), ("-c 1.toml", ["lost+found"])])
def test_a_restore_that_was_killed_before_it_filled_its_marker_can_be_repeated(target, others):
    Path("lib/1").mkdir(parents=True)
    for name in (MARKER, *others):
        Path("lib/1", name).touch()
    synod(f"restore backup {target}")
    assert not Path("lib/1", MARKER).exists()


def test_the_timers_command_keeps_the_last_backups_and_a_reader_gets_only_keys(tmp_path):
    entries = (f'[[tokens]]\nname = "{r}"\nsha256 = "{hash_token(r)}"\nrole = "{r}"\n' for r in ("admin", "read"))
    Path("tokens.toml").write_text("".join(entries))
    line = (PROJECT / "deploy/systemd/synod-backup.service").read_text().split("env synod ")[1].splitlines()[0]
    command = line.replace("/var/lib/", "").replace("${BACKUPS_KEPT}", "2") + " --json"
    with shared_nodes(tmp_path, 1, security__tokens="tokens.toml") as url:
        results = [
            json.loads(synod(command, env={"SYNOD_ENDPOINTS": url, "SYNOD_TOKEN": token}).stdout)
            for token in ("admin", "admin", "admin", "read")
        ]
    assert sorted(map(str, Path("synod-backups").glob("*.backup"))) == [result["file"] for result in results[1:]]
    assert "only an administrator" in results[-1]["warnings"][0]


def test_retention_spares_what_the_newest_backup_does_not_supersede(tmp_path):
    def add(cluster, revision, behind=""):
        with next_backup(tmp_path) as path:
            with pytest.raises(BackupError, match="another backup"), next_backup(tmp_path):
                pass
            write_backup(path, BackupHeader(1, cluster, revision, behind=behind), [])
            return len(prune(path, 1))

    assert [add("c", 9), add("c", 0), add("other", 20), add("c", 20, "no quorum"), add("c", 9)] == [0, 0, 0, 0, 2]
    assert Path("backup").exists()


def test_without_revisions_a_cluster_that_came_back_empty_displaces_no_backup_with_keys(tmp_path):
    def add(*items):
        with next_backup(tmp_path) as path:
            write_backup(path, BackupHeader(2, "c", 0, per_key=True), items)
            return len(prune(path, 1))

    assert [add(ITEM), add(), add(), add(ITEM)] == [0, 0, 1, 2]


def test_the_newest_copy_of_a_key_wins_even_if_it_is_a_deletion():
    only, old, deleted = (KeyValue(b"a", b"", 1, 1, 1), (1,)), (ITEM, (1,)), (tombstone(ITEM.key), (2,))
    assert list(merge_newest([[old], [deleted], [only, old]])) == [only, deleted]


@pytest.mark.heavy
def test_the_local_store_is_backed_up_defragmented_and_restored():
    try:
        with connect("local:", timeout_s=60) as store:
            store.put("key", "kept")
            synod("backup local.backup --timeout 60 --endpoints local:")
            store.put("key", "lost")
        assert "MiB freed" in synod("defrag --endpoints local:").stdout
        assert "--replace" in synod("restore local.backup --endpoints local:", 1).stderr
        synod("restore local.backup --replace --endpoints local:")
        with connect("local:", timeout_s=60) as store:
            assert store.get("key").value == b"kept"
            assert store.status(timeout_s=60)[0].cluster.startswith("embedded+")
    finally:
        with LocalPort("local:", PortOptions()).stopped():
            pass


@pytest.mark.heavy
def test_a_recovery_that_is_refused_stops_no_replica(tmp_path):
    cluster = Cluster.create(tmp_path / "cluster", replicas=2, protocol="mencius", base_port=0)
    try:
        cluster.up()
        cluster.kill(2)
        for survivor in (1, 2):
            assert "synod backup" in synod(f"cluster recover {survivor} --accept-loss --folder cluster", 1).stderr
            assert admin.status(cluster.endpoints[0], timeout_s=60).incarnation == 1
    finally:
        cluster.down(timeout_s=0)


def test_a_repeated_restore_of_a_cluster_replaces_only_its_own_files():
    command = "restore backup --folder new --replicas 2 --base-port 0"
    synod(command)
    assert "`synod cluster down --wipe --folder new`" in synod(command, 1).stderr
    Path("new/UNFINISHED").write_text(f"synod {command}\n")  # as after a kill before the last step
    Path("new/notes.txt").write_text("the user's")
    for refused in ("cluster up --folder new", "cluster start 1 --folder new", "member list --folder new"):
        assert f"`synod {command}` has not finished" in synod(refused, 1).stderr
    with marked_unfinished(Path("new"), "synod another"):
        assert "another command is writing it" in synod(command, 1).stderr
        assert Path("new/replica-2").exists()
    Path("new/UNFINISHED").write_text(f"synod {command}\n")
    synod("restore backup --folder new --replicas 1 --base-port 0")
    left = {path.name for path in Path("new").iterdir()}
    assert left == {"cluster.json", "endpoints", "replica-1", "notes.txt"}


def test_restoring_a_replica_does_not_import_the_code_that_runs_one():
    program = (
        "import sys; from synod.cli import main; main(standalone_mode=False); "
        "sys.exit('replica.node.engine' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program, "restore", "backup", "-c", "1.toml"], check=True)
    assert read_identity(Path("lib/1")).replica == 1


def test_restoring_a_cluster_imports_no_client_and_no_state_machine():
    program = (
        "import sys; from synod.cli import main; main(standalone_mode=False); "
        "slow = {'asyncio', 'google.protobuf', 'grpc', 'http.client', 'replica.client', 'ssl', "
        "'deploy.emulation.ping_tables', 'replica.kv.batches', 'replica.kv.machine'}; "
        "sys.exit(' '.join(slow & sys.modules.keys()) or 0)"
    )
    subprocess.run(
        [sys.executable, "-c", program, *["restore", "backup", "--folder", "new", "--base-port", "0"]], check=True
    )


def test_a_cluster_is_restored_in_one_pass_over_the_backup_and_none_over_its_state(monkeypatch):
    passes, pages = [], BackupReader.pages
    monkeypatch.setattr(BackupReader, "pages", lambda reader: passes.append(reader) or pages(reader))
    monkeypatch.setattr("replica.storage.state.layers.write_layer", None)
    synod("restore backup --folder new --replicas 1 --base-port 0")
    assert len(passes) == 1


def test_the_restored_state_is_synced_whole_before_it_becomes_a_layer(monkeypatch):
    synced, sync = [], LmdbStore.sync
    monkeypatch.setattr(
        LmdbStore, "sync", lambda store: sync(store) or synced.append((store.path / "data.mdb").read_bytes())
    )
    synod("restore backup -c 1.toml")
    (layer,) = Path("lib/1").rglob("*.layer")
    assert layer.read_bytes() in synced


@pytest.mark.parametrize("target", ["--folder new --base-port 0", "-c 1.toml"])
@pytest.mark.parametrize(("revision", "lost_bytes", "message"), [(1, 1, "cut short"), (0, 0, "impossible revisions")])
def test_damage_after_the_header_leaves_nothing(target, revision, lost_bytes, message):
    write_backup(damaged := Path("damaged"), BackupHeader(1, "c", revision), [ITEM])
    os.truncate(damaged, damaged.stat().st_size - lost_bytes)
    errors = synod(f"restore damaged {target}", 1).stderr
    assert message in errors
    assert "nothing was restored" in errors
    assert sorted(path.name for path in Path().iterdir()) == ["1.toml", "backup", "damaged"]
