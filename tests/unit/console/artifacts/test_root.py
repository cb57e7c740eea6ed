"""A local artifact root makes each file and its directories durable, and flushes no directory needlessly."""

import os
import shutil

from replica.files import atomic_files
from synod.console.artifacts.root import ArtifactRoot


def test_the_directories_above_a_file_are_flushed_unless_they_are_known_to_be_durable(tmp_path, monkeypatch):
    root, flushed = ArtifactRoot(str(tmp_path)), []
    monkeypatch.setattr(atomic_files, "flush", lambda descriptor: flushed.append(os.fstat(descriptor).st_ino))

    def upload(path):
        flushed.clear()
        file = root.create(path)
        file.write(b"x")
        file.commit()
        names = {each.stat().st_ino: each.relative_to(tmp_path).as_posix() for each in (tmp_path, *tmp_path.rglob("*"))}
        return [names[inode] for inode in flushed]

    assert upload("a/b/1") == ["a/b/1", "a/b", "a", "."]
    assert upload("a/b/2") == ["a/b/2", "a/b"]
    shutil.rmtree(tmp_path / "a")
    assert upload("a/b/3") == ["a/b/3", "a/b", "a", "."]
    assert upload("a/c/4") == ["a/c/4", "a/c", "a", "."]


def test_a_uri_is_that_of_the_file_behind_any_link(tmp_path):
    (tmp_path / "real dir").mkdir()
    (tmp_path / "link").symlink_to("real dir")
    root = ArtifactRoot(str(tmp_path))
    for path in ("real dir/ü #.txt", "link/ü #.txt", "missing/a", ""):
        assert root.uri_of(path) == (tmp_path / path).resolve().as_uri()
