"""Tests of which files of a user's protocol are copied into containers."""

from __future__ import annotations

import os
import subprocess

import pytest

from deploy.drivers import DriverError
from deploy.drivers.user_protocol import ROOT, name_in_container, protocol_files, stage_protocol
from replica.system.children import python_command

RAFT = "from replica.consensus.raft import PROTOCOL\n"


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Return a function that writes a private file under ``tmp_path``, whose ``site`` is on the module path."""
    (tmp_path / "site").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"))
    monkeypatch.syspath_prepend(tmp_path / "site")

    def write(name, text=""):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o600)
        return tmp_path / name

    return write


def test_a_built_in_protocol_needs_no_files():
    assert (protocol_files("raft"), name_in_container("raft")) == ({}, "raft")


def test_a_file_comes_with_its_pure_imports_and_without_its_neighbours(write):
    write("site/helper.py")
    write("site/unused.py")
    write("site/native/__init__.py")
    write("site/native/_speed.so")
    write("work/secrets.txt")
    mine = write("work/my own.py", "import fractions, helper, native\nprint('loading', end='')\n" + RAFT)
    assert name_in_container(f"{mine}:PROTOCOL") == f"{ROOT}/file/my own.py:PROTOCOL"
    assert set(protocol_files(f"{mine}:PROTOCOL")) == {f"{ROOT}/file/my own.py", f"{ROOT}/site/helper.py"}


def test_a_package_named_by_its_path_is_copied_whole(write):
    write("work/mine/rules.py", RAFT)
    write("work/mine/.env")
    name = f"{write('work/mine/__init__.py', 'from .rules import PROTOCOL')}:PROTOCOL"
    assert name_in_container(name) == f"{ROOT}/file/mine/__init__.py:PROTOCOL"
    assert set(protocol_files(name)) == {f"{ROOT}/file/mine/__init__.py", f"{ROOT}/file/mine/rules.py"}


@pytest.mark.heavy
def test_an_installed_package_is_found_by_name_in_the_copy(write, tmp_path):
    write("site/shipped/__init__.py", RAFT)
    write("site/shipped-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: shipped\nVersion: 1\n")
    write("site/shipped-1.dist-info/entry_points.txt", "[synod.protocols]\nshipped = shipped:PROTOCOL\n")
    stale = write("copy/site/stale.py")
    stage_protocol("shipped", tmp_path / "copy")
    assert not stale.exists()
    assert all(path.stat().st_mode & 0o004 for path in (tmp_path / "copy").rglob("*"))
    find = python_command("-c", "from replica.consensus.registry import find_protocol; find_protocol('shipped')")
    subprocess.run(find, env={**os.environ, "PYTHONPATH": str(tmp_path / "copy" / "site")}, check=True)


def test_a_protocol_that_does_not_load_is_one_line(write):
    with pytest.raises(DriverError, match=r"cannot be loaded: .*No module named 'absent'"):
        protocol_files(f"{write('broken.py', 'import absent')}:PROTOCOL")
