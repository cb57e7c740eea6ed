"""Temporary files and directories, and the removal of those whose owner was killed."""

import os
import subprocess
import sys

from replica.files import scratch_files
from replica.files.scratch_files import FOREIGN_AGE_S, remove_abandoned, scratch_directory, scratch_file

KILLED = """
import os, sys
from replica.files.scratch_files import scratch_directory, scratch_file
with scratch_directory(directory=sys.argv[1]) as directory, scratch_file(directory=sys.argv[1]):
    (directory / "keys").write_text("secret")
    os._exit(0)
"""


def abandon(directory):
    before = set(directory.iterdir())
    subprocess.run([sys.executable, "-c", KILLED, directory], check=True)
    return set(directory.iterdir()) - before


def test_only_what_a_killed_process_has_left_is_removed(tmp_path):
    (tmp_path / "synod-backup-of-the-user").mkdir()
    with scratch_directory(directory=tmp_path), scratch_file(directory=tmp_path):
        kept = set(tmp_path.iterdir())
        assert len(abandon(tmp_path)) == 2
        with scratch_directory(directory=tmp_path):
            pass
        assert set(tmp_path.iterdir()) == kept
    assert [path.name for path in tmp_path.iterdir()] == ["synod-backup-of-the-user"]


def test_what_another_host_has_left_is_removed_only_when_it_is_old(tmp_path, monkeypatch):
    young, old = abandon(tmp_path)
    os.utime(old, (0, old.stat().st_mtime - 2 * FOREIGN_AGE_S))
    monkeypatch.setattr(scratch_files.socket, "gethostname", lambda: "another host")
    remove_abandoned(tmp_path)
    assert list(tmp_path.iterdir()) == [young]
