"""The helpers that `test_file_uploads` shares with other tests."""

import threading

import pytest

import synod
from synod.metadata.tracking.artifacts import file_queue, files
from synod.metadata.tracking.artifacts.files import StorageUnreachable, UploadFailed
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from tests.support.trainings import TIMEOUT_S


class Storage:
    """Holds uploads while `open` is clear, and fails those whose content is in `refused`."""

    def __init__(self, upload):
        self._upload, self.open, self.refused, self.down = upload, threading.Event(), set(), False
        self.open.set()

    def __call__(self, path, location, record, *args, **options):
        assert self.open.wait(TIMEOUT_S)
        if self.down:
            raise StorageUnreachable("the storage is down")
        if path.is_file() and path.read_text(errors="replace") in self.refused:
            raise UploadFailed(f"{record.name} is refused")
        return self._upload(path, location, record, *args, **options)


@pytest.fixture
def storage(monkeypatch):
    monkeypatch.setattr(files, "_upload", storage := Storage(files._upload))
    monkeypatch.setattr(file_queue, "RETRY_S", file_queue.RETRY_MAX_S)
    yield storage
    storage.open.set()


@pytest.fixture
def md(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with synod.connect("memory:", timeout_s=TIMEOUT_S) as store:
        md = synod.Metadata(store)
        md.define_type("Train", kind="execution")
        yield md


def sync(md, *paths):
    (run,) = spooled_runs(paths)
    md.store.call(lambda store: upload_run(synod.AsyncMetadata(store).backend, run))
    return run
