"""A collector removes a file only while it has the lock, and also on a full disk."""

import errno
import os

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from replica.client.errors import LeaseLost
from synod.filestore import sources
from synod.metadata.storage.file_storage import StoredDirectory


@pytest.fixture
def bucket(tmp_path):
    system, root = MemoryFileSystem(), f"memory://{tmp_path.name}/"
    system.pipe(f"{root}run/a", b"old")
    yield system, root
    system.rm(root, recursive=True)


@pytest.mark.parametrize("has_failed", [True, False])
def test_a_lock_that_ends_during_a_remote_removal_is_an_error_and_stops_its_retries(bucket, monkeypatch, has_failed):
    (_, root), requests = bucket, []

    def remove(_system, path):
        requests.append(path)
        if has_failed:
            raise ConnectionResetError

    def check():
        if requests:
            raise LeaseLost("the lease has expired")

    monkeypatch.setattr(sources, "BACKOFF_INITIAL_S", 0)
    monkeypatch.setattr(MemoryFileSystem, "rm_file", remove)
    with pytest.raises(LeaseLost):
        StoredDirectory(root, "run", None).remove(["a"], check)
    assert len(requests) == 1


def test_a_file_is_removed_if_the_disk_has_no_room_to_rename_it(tmp_path, monkeypatch):
    def rename(*_paths):
        raise OSError(errno.ENOSPC, "No space left on device")

    (tmp_path / "run").mkdir()
    (tmp_path / "run/a").write_bytes(b"old")
    monkeypatch.setattr(os, "rename", rename)
    StoredDirectory(f"{tmp_path}/", "run", None).remove(["a"], lambda: None)
    assert not list((tmp_path / "run").iterdir())
