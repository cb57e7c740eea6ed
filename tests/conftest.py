"""Fixtures for all tests."""

import pytest


@pytest.fixture(scope="session", autouse=True)
def private_home(tmp_path_factory):
    """Point SYNOD_HOME at a temporary directory, so that no test touches the user's spool or local store."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SYNOD_HOME", str(tmp_path_factory.mktemp("synod-home")))
        for name in ("SYNOD_SPOOL", "SYNOD_ARTIFACTS", "SYNOD_OFFLINE"):
            patch.delenv(name, raising=False)
        yield
