"""The helpers that `test_released_samples` shares with other tests."""

import tarfile

import pytest

from synod.datasets.content.cache import CACHE_VARIABLE


def extract(archive, directory):
    with tarfile.open(archive) as packed:
        packed.extractall(directory, filter="data")


@pytest.fixture(autouse=True)
def empty_cache(tmp_path, monkeypatch):
    monkeypatch.setenv(CACHE_VARIABLE, str(tmp_path / "cache"))
