"""A log's creation and deletion are interrupted before each of their calls to the file system."""

import os
import subprocess
import sys

import pytest
from click.testing import CliRunner

from synod.cli import main
from synod.metadata.tracking.spooling.records import Tags
from synod.metadata.tracking.spooling.spool import LogWriter, logs_in
from tests.unit.metadata.tracking.spooling.test_spool import HEADER, read_all

pytestmark = pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")

PROGRAM = """
import itertools, os, signal, sys, traceback
from pathlib import Path

from synod.metadata.lifecycle.records import Header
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
            assert not read_all(logs[0]) or (logs[0].path / "copies" / "model").read_text() == "weights"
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
