"""Fixtures: an artifact root, and a second store."""

import pytest

from synod.metadata import Metadata
from synod.metadata.maintenance.check import check


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    root = tmp_path / "artifacts ü%41"
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(root))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    return root


@pytest.fixture
def team(md):
    prefix = f"team-{md._prefix}"
    yield Metadata(md.store, prefix=prefix)
    assert md.store.call(lambda store: check(store, prefix=prefix)).faults == []
