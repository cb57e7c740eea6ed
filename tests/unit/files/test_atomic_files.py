"""Tests of the atomic replacement of files."""

import errno
import fcntl
import os
import stat
from contextlib import nullcontext

import pytest
from click.testing import CliRunner

from deploy.commands.security import token
from replica.files import atomic_files
from replica.files.atomic_files import AtomicFile, write_atomically, write_locked
from replica.storage.disk.files import write_file
from synod.metadata.transfer.files import exported_to

OTHER_USER = 65534

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "files" / "file"
    path.parent.mkdir()
    path.write_bytes(b"old")
    return path


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def fail(*_):
    raise OSError(errno.EPERM, "injected")


def test_the_content_is_flushed_before_the_rename_and_the_directory_after_it(path, monkeypatch):
    flushed = []

    def flush(descriptor):
        status = os.fstat(descriptor)
        flushed.append(("directory" if stat.S_ISDIR(status.st_mode) else status.st_size, path.read_bytes()))

    monkeypatch.setattr(atomic_files, "flush", flush)
    write_atomically(path, b"newer")
    write_atomically(path, b"newest", durable=False)
    assert flushed == [(5, b"old"), ("directory", b"newer")]
    assert contents(path.parent) == {"file": b"newest"}


@pytest.mark.parametrize("step", ["os.fchmod", "replica.files.atomic_files.flush", "os.replace"])
def test_a_failed_step_leaves_only_the_old_file(path, monkeypatch, step):
    path.chmod(0o644)
    monkeypatch.setattr(step, fail)
    with pytest.raises(OSError, match="injected"):
        write_atomically(path, b"new")
    assert contents(path.parent) == {"file": b"old"}


@pytest.mark.parametrize("code", [errno.EINVAL, errno.EACCES, errno.EIO])
def test_a_directory_that_cannot_be_flushed_suits_all_files_but_those_of_a_replica(path, monkeypatch, code):
    def flush(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(code, "injected")

    monkeypatch.setattr(atomic_files, "flush", flush)
    with pytest.raises(OSError, match="injected") if code == errno.EIO else nullcontext():
        write_atomically(path, b"new")
        with exported_to(path.with_name("export")) as staged:
            staged.touch()
    assert path.read_bytes() == b"new"
    with pytest.raises(OSError, match="injected"):
        write_file(path, b"a promise")


def test_an_interrupted_writer_leaves_only_the_old_file(path):
    with pytest.raises(KeyboardInterrupt), AtomicFile(path):
        raise KeyboardInterrupt
    assert contents(path.parent) == {"file": b"old"}


def test_concurrent_writers_do_not_mix(path):
    with AtomicFile(path) as outer:
        outer.write(b"outer")
        write_atomically(path, b"the inner one")
    assert contents(path.parent) == {"file": b"outer"}


def test_a_link_is_replaced_by_a_new_file(path):
    link = path.with_name("l" * 255)
    link.symlink_to(path)
    write_atomically(link, b"new", mode=0o600)
    assert (path.read_bytes(), link.lstat().st_mode) == (b"old", stat.S_IFREG | 0o600)


def test_a_locked_file_stays_locked_until_its_descriptor_is_closed(path):
    descriptor = write_locked(AtomicFile(path), b"new")
    with path.open("rb") as reader:
        with pytest.raises(BlockingIOError):
            fcntl.flock(reader, fcntl.LOCK_SH | fcntl.LOCK_NB)
        os.close(descriptor)
        fcntl.flock(reader, fcntl.LOCK_SH | fcntl.LOCK_NB)
        assert reader.read() == b"new"


def test_an_edited_token_file_keeps_its_owner_its_mode_and_its_link(path):
    owner = (OTHER_USER, OTHER_USER) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    path.write_text("")
    os.chown(path, *owner)
    path.chmod(0o640)
    link = path.with_name("link")
    link.symlink_to(path)
    result = CliRunner().invoke(token, [str(link), "--name", "trainer", "--role", "write"])
    assert "trainer" in path.read_text(), result.output
    status = path.stat()
    assert (status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)) == (*owner, 0o640)


@needs_root
@pytest.mark.parametrize(("private", "shared", "group"), [(0o600, 0o660, -1), (0o640, 0o644, OTHER_USER)])
def test_a_user_who_cannot_keep_the_owner_locks_no_reader_out(path, monkeypatch, private, shared, group):
    os.chown(path, OTHER_USER, group)
    monkeypatch.setattr(os, "fchown", fail)
    path.chmod(private)
    with pytest.raises(PermissionError, match="not replaced"):
        write_atomically(path, b"new")
    assert contents(path.parent) == {"file": b"old"}
    path.chmod(shared)
    write_atomically(path, b"new")
    assert contents(path.parent) == {"file": b"new"}


def test_an_exclusive_commit_replaces_nothing_and_leaves_no_temporary_file(path):
    for name, outcome in (("file", pytest.raises(FileExistsError)), ("new", nullcontext())):
        staged = AtomicFile(path.with_name(name))
        staged.file.write(b"new")
        with outcome:
            staged.commit(exclusive=True)
        staged.close()
    assert {each.name: each.read_bytes() for each in path.parent.iterdir()} == {"file": b"old", "new": b"new"}
