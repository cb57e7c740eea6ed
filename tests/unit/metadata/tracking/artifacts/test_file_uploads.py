"""Background uploads, files that fail, and names that look like URLs."""

import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import synod
from replica.client.errors import Unavailable
from synod.metadata.storage.file_storage import StoredDirectory
from synod.metadata.tracking.artifacts import file_queue
from synod.metadata.tracking.artifacts.file_queue import FileQueue
from synod.metadata.tracking.artifacts.files import fetch_files
from tests.support.file_names import contents, make
from tests.support.trainings import TIMEOUT_S
from tests.unit.metadata.tracking.artifacts.file_uploads_support import md, storage, sync

__all__ = ["md", "storage"]

pytestmark = pytest.mark.heavy


def checkpoint(run, content, *, background=True, **options):
    Path("net.pt").write_text(content)
    return run.log_model("net.pt", "net", background=background, **options)


def read(md, *refs):
    return [fetch_files(md.resolve(ref) if isinstance(ref, str) else ref, None, None).read_text() for ref in refs]


def copies(home):
    return sorted(path.read_text() for path in home.glob("spool/*/*/copies/*/*"))


def test_the_call_returns_with_a_copy_and_the_run_completes_after_the_upload(md, storage, home, tmp_path):
    storage.open.clear()
    with md.execution("Train") as run:
        assert [checkpoint(run, content, aliases="last") for content in "abc"] == [None] * 3
        (make(tmp_path / "code", {"bin/run": b"#!"}) / "bin/run").chmod(0o755)
        run.log_artifact("code", background=True)
        shutil.rmtree("code")
        assert not md.files(run.id)
        storage.open.set()
    assert read(md, "net@1", "net@2", "net@3", "net@last") == list("abcc")
    code = md.files(run.id)["code"]
    assert code.revision < run.execution.revision
    assert os.access(fetch_files(code, None, None) / "bin/run", os.X_OK)
    assert not list(home.glob("spool/*"))


def test_foreground_and_background_versions_keep_their_order_also_if_the_run_fails(md):
    run = md.execution("Train").__enter__()
    checkpoint(run, "a")
    assert checkpoint(run, "b", background=False).version == "2"
    checkpoint(run, "c")
    run.finish(ValueError("diverged"))
    assert (run.execution.state, read(md, "net@1", "net@2", "net@3")) == ("FAILED", list("abc"))


def test_a_third_checkpoint_waits_for_the_first(md, storage, home, monkeypatch):
    has_capacity, blocked = FileQueue._has_capacity, threading.Event()
    monkeypatch.setattr(FileQueue, "_has_capacity", lambda queue: has_capacity(queue) or blocked.set())
    monkeypatch.setattr(file_queue, "BACKLOG_BYTES", 1)
    storage.open.clear()
    with md.execution("Train") as run, ThreadPoolExecutor(1) as training:
        calls = training.map(lambda content: checkpoint(run, content), "abcd")
        assert blocked.wait(TIMEOUT_S)
        assert copies(home) == ["a", "b"]
        storage.open.set()
        list(calls)
        run.flush()
        assert (read(md, "net@4"), copies(home)) == (["d"], [])


def test_an_outage_blocks_no_call_and_keep_bounds_the_copies(md, storage, home, monkeypatch):
    monkeypatch.setattr(file_queue, "BACKLOG_BYTES", 1)
    storage.down = True
    with md.execution("Train") as run:
        for content in "abcde":
            checkpoint(run, content, keep=2, aliases="best" if content == "b" else ())
            with pytest.raises(Unavailable, match="down"):
                run.flush()
        assert copies(home) == list("bde")
        storage.down = False
    assert read(md, "net@best", "net") == ["b", "e"]


@pytest.mark.parametrize("background", [False, True])
def test_a_failed_file_blocks_no_other_and_never_becomes_the_latest(md, storage, home, background):
    storage.refused = {"trace", "a"}
    with md.execution("Train") as run:
        run.log_artifact(b"trace", "trace.json", background=background)
        for content in "abc":
            checkpoint(run, content, background=background, aliases="last")
    assert (read(md, "net@1", "net@2"), copies(home)) == (["b", "c"], ["a", "trace"])
    storage.refused = {"trace"}
    assert sync(md).problems == ["trace.json is refused"]
    storage.refused = set()
    assert sync(md).status == "uploaded"
    assert read(md, "net", "net@last") == ["c", "c"]
    stored = {name.rpartition(".")[0]: file for name, file in md.files(run.id).items()}
    assert read(md, stored["trace"], stored["overtaken/net"]) == ["trace", "a"]


def test_a_file_ahead_of_the_cursor_is_registered_once_without_its_marker(md, storage, home, tmp_path):
    storage.down = True
    with md.execution("Train") as run:
        run.log_artifact(b"trace", "trace.json")
        checkpoint(run, "a")
    shutil.copytree(home / "spool", tmp_path / "copy")
    storage.down, storage.refused = False, {"trace"}
    assert (sync(md).status, read(md, "net")) == ("failed", ["a"])
    storage.refused = set()
    assert sync(md, tmp_path / "copy").problems == sync(md).problems == []
    assert md.resolve("net").version == "1"


def test_without_free_space_the_upload_is_in_the_foreground(md, monkeypatch, caplog):
    full = shutil.disk_usage(".")._replace(free=0)
    with md.execution("Train") as run, monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda _: full)
        assert checkpoint(run, "a").version == "1"
    assert "too little free space" in caplog.text


async def test_an_asyncio_run_waits_for_its_uploads():
    async with synod.connect_async("memory:") as store:
        md = synod.AsyncMetadata(store)
        await md.define_type("Train", kind="execution")
        async with md.execution("Train") as run:
            assert await run.log_artifact(b"a", "a", background=True) is None
        assert (await md.files(run.id))["a"].revision < run.execution.revision


def test_a_file_that_cannot_be_removed_keeps_no_other(tmp_path):
    root = make(tmp_path / "root", {"group/a/inner": b"", "group/b": b""})
    with pytest.raises(OSError, match="group/a"):
        StoredDirectory(f"{root}/", "group", None).remove(["a", "b"])
    assert list(contents(root)) == ["group/a/inner"]


def test_a_removal_that_has_lost_its_lock_spares_a_new_file(tmp_path):
    root, checks = make(tmp_path / "root", {"group/a": b"old"}), []

    def check():
        if checks:
            raise TimeoutError("the lease has expired")
        checks.append((root / "group/a").write_bytes(b"new"))  # during a pause right after the check

    with suppress(TimeoutError):
        StoredDirectory(f"{root}/", "group", None).remove(["a"], check)
    assert (list(contents(root)), (root / "group/a").read_bytes()) == (["group/a"], b"new")
