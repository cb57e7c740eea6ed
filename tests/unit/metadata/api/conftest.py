from pathlib import Path

import pytest

from tests.unit.metadata.runs.attempts.requeue_support import job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.tracking.conftest import home  # noqa: F401 - a fixture


@pytest.fixture(autouse=True)
def md(home, job, tmp_path, monkeypatch):  # noqa: F811
    """The store of the top-level functions and of commands. The working directory has the file ``weights``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", job.store.url)
    monkeypatch.setenv("SYNOD_PREFIX", job.prefix)
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "data"))
    Path("weights").write_text("weights")
    return job.md
