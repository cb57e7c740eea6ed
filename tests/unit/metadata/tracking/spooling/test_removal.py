"""A log's creation and deletion are interrupted before each of their calls to the file system."""

import errno
import os
import stat
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path
from unittest import mock

import msgspec
import pytest
from click.testing import CliRunner

from replica.ownership.process import Kernel, ProcessRecord
from synod.cli import main
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.artifacts.file_copies import FileCopies
from synod.metadata.tracking.spooling.log_liveness import recorded_writer
from synod.metadata.tracking.spooling.records import Cursor, LoggedFile, Tags
from synod.metadata.tracking.spooling.removal import remove_remnants
from synod.metadata.tracking.spooling.spool import LogWriter, logs_in

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")

HEADER = Header(key="k", url="memory:", prefix="md/", actor="tester")

PROGRAM = """
import itertools, os, signal, sys, traceback
from pathlib import Path

from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.spooling.records import Tags
from synod.metadata.tracking.spooling.removal import remove_remnants
from synod.metadata.tracking.spooling.spool import LogWriter

NOT_INTERRUPTED = 3


def live(run, interrupted_call):
    calls = itertools.count()

    def interrupt(event, _arguments):
        if (event == "open" or event.startswith(("os.", "fcntl."))) and next(calls) == interrupted_call:
            os.kill(os.getpid(), signal.SIGKILL) if sys.argv[2] == "kill" else remove_remnants(run)

    sys.addaudithook(interrupt)
    log = LogWriter(run, "files", Header(key="k", url="memory:", prefix="md/", actor="tester"))
    (log.path / "copies").mkdir()
    (log.path / "copies" / "model").write_text("weights")
    log.append(Tags({"copy": "model"}))
    assert log.on_disk and log.reader.is_live() and log.reader.header()
    log.close()
    log.reader.remove()
    return 0 if next(calls) > interrupted_call else NOT_INTERRUPTED


for call in itertools.count():
    if not os.fork():
        try:
            os._exit(live(Path(sys.argv[1], str(call), "k"), call))
        except BaseException:
            traceback.print_exc()
            os._exit(1)
    status = os.waitstatus_to_exitcode(os.wait()[1])
    if status == NOT_INTERRUPTED:
        break
    assert status in {0, -signal.SIGKILL}, call
"""


def interrupted_spools(directory, interruption):
    subprocess.run([sys.executable, "-c", PROGRAM, directory, interruption], check=True)
    spools = list(directory.iterdir())
    assert len(spools) > 20
    return spools


def sync(*arguments):
    result = CliRunner().invoke(main, ["md", "sync", *map(str, arguments)])
    assert result.exit_code == 0, result.output


def test_a_kill_leaves_a_whole_log_or_one_that_sync_deletes(tmp_path):
    for spool in interrupted_spools(tmp_path, "kill"):
        before = sorted(spool.rglob("*"))
        sync("--list", spool)
        assert sorted(spool.rglob("*")) == before
        if logs := logs_in(spool / "k"):
            assert not logs[0].read(Cursor()) or (logs[0].path / "copies" / "model").read_text() == "weights"
        sync(*(["--discard"] if logs else []), spool)
        assert list(spool.glob("*/*")) == []


def test_the_last_log_of_a_run_takes_with_it_what_a_kill_has_left(tmp_path):
    for spool in interrupted_spools(tmp_path, "kill"):
        LogWriter(spool / "k", "owner", HEADER).close()
        for log in logs_in(spool / "k"):
            log.remove()
        assert list(spool.iterdir()) == []


def test_a_live_writer_keeps_its_log_whenever_another_process_deletes_remnants(tmp_path):
    for spool in interrupted_spools(tmp_path, "clean"):
        assert list(spool.iterdir()) == []


def test_sync_deletes_neither_records_without_a_header_nor_other_directories(tmp_path):
    log = LogWriter(tmp_path / "k", "owner", HEADER)
    log.append(Tags({"a": "b"}))
    log.close()
    (log.path / "header.json").unlink()
    (tmp_path / "empty").mkdir()
    (tmp_path / "notes" / "files-old").mkdir(parents=True)
    (tmp_path / "notes" / "files-old" / "removed").touch()
    before = sorted(tmp_path.rglob("*"))
    sync(tmp_path)
    assert sorted(tmp_path.rglob("*")) == before


def test_a_writer_keeps_its_record_if_it_proceeds_while_another_process_deletes_its_directory(tmp_path, monkeypatch):
    has_listed, has_header = threading.Event(), threading.Event()
    cleaner = threading.Thread(target=remove_remnants, args=(tmp_path / "k",))
    create, unlink = ProcessRecord.create, Path.unlink

    def create_during_the_deletion(*arguments, **options):
        if not has_listed.is_set():
            cleaner.start()
            has_listed.wait()
        return create(*arguments, **options)

    def unlink_late(path, **options):
        if threading.current_thread() is cleaner:
            has_listed.set()
            has_header.wait()
        unlink(path, **options)

    monkeypatch.setattr(ProcessRecord, "create", create_during_the_deletion)
    monkeypatch.setattr(Path, "unlink", unlink_late)
    with closing(LogWriter(tmp_path / "k", "owner", HEADER)) as log:
        has_header.set()
        cleaner.join()
        assert recorded_writer(log.path).pid == os.getpid()


@pytest.mark.parametrize("logged", ["file", "media"])
def test_a_log_that_began_on_a_full_disk_takes_files_in_private_after_a_sync(tmp_path, logged):
    with mock.patch.object(ProcessRecord, "encode", side_effect=OSError(errno.ENOSPC, "full")):
        log = LogWriter(tmp_path / "spool" / "k", "files", HEADER)
    with closing(log):
        sync(tmp_path / "spool")
        (tmp_path / "model").write_bytes(b"weights")
        copies, record = FileCopies(log.path), LoggedFile("model", "model-1")
        copy = copies.add(record, tmp_path / "model")[0] if logged == "file" else copies.add_content(record, b"weights")
        assert log.persist()
        assert (log.path / copy.copy).read_bytes() == b"weights"
        assert stat.S_IMODE(log.path.parent.stat().st_mode) == 0o700


def test_the_remnant_of_another_host_stays_until_its_writer_is_assumed_dead(tmp_path):
    remnant = tmp_path / "k" / f"worker-{1:016x}"
    remnant.mkdir(parents=True)
    writer = msgspec.structs.replace(ProcessRecord.create(remnant, locked=True), kernel=Kernel("another"))
    (remnant / "writer.json").write_bytes(writer.encode())
    sync(tmp_path)
    assert (remnant / "writer.json").exists()
    sync("--assume-dead", tmp_path)
    assert list(tmp_path.iterdir()) == []
