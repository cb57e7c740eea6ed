from pathlib import Path

import pytest

import synod
from tests.unit.metadata.tracking.conftest import home  # noqa: F401 - a fixture


@pytest.fixture(autouse=True)
def md(home, tmp_path, monkeypatch):  # noqa: F811
    """The store of the top-level functions. The working directory has the file ``weights``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    Path("weights").write_text("weights")
    with synod.connect() as store:
        metadata = synod.Metadata(store)
        metadata.open()
        yield metadata
