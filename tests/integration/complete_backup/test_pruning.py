"""`synod backup --prune`, and backups on a full volume."""

import errno
import json
import os
import shutil
from pathlib import Path

import pytest

from replica.client import connect
from replica.files import atomic_files
from synod.complete_backup.locks import RepositoryLock
from synod.complete_backup.snapshots import CompleteBackups
from synod.metadata import Metadata
from tests.integration.deploy.restore_support import synod

FILE_BYTES = 100_000


@pytest.fixture(autouse=True)
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path / 'store'}")


def replace_checkpoint():
    with connect("file:store") as store:
        md = Metadata(store)
        for earlier in md.find("synod.run") if md.types() else ():
            md.delete(earlier)
        with md.execution("synod.run") as run:
            run.log_artifact(os.urandom(FILE_BYTES), "last.pt")


def back_up(times, options="--keep 9"):
    for _ in range(times):
        replace_checkpoint()
        synod(f"backup backups --all {options}")
    return CompleteBackups("backups").names()


def limit_volume(monkeypatch, checkpoints):
    """Let no file be committed in ``backups`` once it holds more than so many checkpoints."""
    commit = atomic_files.AtomicFile.commit

    def commit_if_it_fits(file):
        file.file.flush()
        used = sum(path.stat().st_size for path in Path("backups").rglob("*") if path.is_file())
        if "/backups/" in file.temporary and used > (checkpoints + 0.5) * FILE_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        commit(file)

    monkeypatch.setattr(atomic_files.AtomicFile, "commit", commit_if_it_fits)


def test_a_backup_on_a_full_volume_prunes_to_keep_and_no_further(monkeypatch):
    names = back_up(3)
    limit_volume(monkeypatch, 3)
    replace_checkpoint()
    assert "--prune --keep N" in synod("backup backups --all --keep 3", 1).stderr
    assert CompleteBackups("backups").names() == names
    assert "The volume is full: pruned 1 snapshot" in synod("backup backups --all --keep 2").stderr
    kept = CompleteBackups("backups").names()
    assert (len(kept), kept[0]) == (2, names[-1])
    synod("restore backups --rehearse")


@pytest.mark.heavy
def test_a_failing_backup_of_a_store_that_came_back_empty_prunes_nothing(monkeypatch):
    names = back_up(2)
    shutil.rmtree("store")
    replace_checkpoint()
    limit_volume(monkeypatch, 2)
    synod("backup backups --all --keep 1", 1)
    assert CompleteBackups("backups").names() == names


@pytest.mark.heavy
def test_pruning_alone_needs_no_space_and_an_intact_newest_snapshot(monkeypatch):
    names = back_up(3)
    limit_volume(monkeypatch, 0)
    with RepositoryLock(CompleteBackups("backups").repository, "backup"):
        assert "pruned nothing" in synod("backup backups --prune --keep 1", 1).stdout
    pruned = json.loads(synod("backup backups --prune --keep 2 --json").stdout)["pruned"]
    assert (pruned["snapshots"], pruned["freed_bytes"] > FILE_BYTES) == (names[:1], True)
    max(Path("backups").rglob("blobs/*/*"), key=lambda blob: (blob.stat().st_size, blob.stat().st_mtime_ns)).unlink()
    assert "nothing was pruned" in synod("backup backups --all --prune --keep 1", 1).stderr
    assert CompleteBackups("backups").names() == names[1:]


def test_backup_files_are_pruned_alone_and_a_wrong_location_is_left_alone():
    replace_checkpoint()
    for _ in range(3):
        synod("backup files --keep 9")
    newest = max(Path("files").glob("*.backup"))
    assert "pruned 2 backups" in synod("backup files --prune --keep 1").stdout
    assert list(Path("files").glob("*.backup")) == [newest]
    synod("backup files --prune", 2)
    assert "no finished backup" in synod("backup misspelled --prune --keep 1", 1).stderr
    assert not Path("misspelled").exists()
