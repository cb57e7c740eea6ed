import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    """The artifact root, which also receives data frames."""
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_DATA_FOLDER", str(tmp_path / "artifacts"))
    return tmp_path / "artifacts"


@pytest.fixture
async def md():
    async with connect_async("memory:") as store:
        yield AsyncMetadata(store)
        assert not (await check(store)).faults
