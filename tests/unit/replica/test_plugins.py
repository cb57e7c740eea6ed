"""Tests of the cached lookup of entry points."""

import os
from importlib import metadata
from unittest.mock import Mock

from replica.consensus.registry import available
from replica.plugins import entry_points
from tests.support.packages import install


def test_distributions_are_scanned_again_only_after_an_installation(tmp_path, monkeypatch):
    os.utime(tmp_path, (0, 0))  # the installation may fall into the same tick of the file system's clock
    monkeypatch.setattr("sys.path", [str(tmp_path), str(tmp_path / "missing"), os.path.dirname(os.__file__)])
    scan = Mock(wraps=metadata.entry_points)
    monkeypatch.setattr(metadata, "entry_points", scan)
    assert "partitioned" not in available()
    assert "raft" in available()
    assert not entry_points(group="synod.commands")
    assert scan.call_count == 1
    install("partitioned", tmp_path)
    assert "partitioned" in available()
