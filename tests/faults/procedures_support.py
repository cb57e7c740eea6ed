"""The helpers that `test_procedures` shares with other tests."""

from pathlib import Path

import pytest

from bench.micro import go


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    if not go.has_etcd_client():
        pytest.skip(go.NO_ETCD_CLIENT)
    return go.build(Path(__file__).parent / "etcd_application/main.go", tmp_path_factory.mktemp("go") / "application")
