import pytest


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    return tmp_path / "home"
