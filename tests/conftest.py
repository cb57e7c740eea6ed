"""Settings for all tests."""

import pytest


@pytest.fixture(scope="session", autouse=True)
def private_home(tmp_path_factory):
    """Runs write their spool, and look for a local store, in a directory of the test session and not in the user's."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SYNOD_HOME", str(tmp_path_factory.mktemp("synod-home")))
        for name in ("SYNOD_SPOOL", "SYNOD_ARTIFACTS", "SYNOD_OFFLINE"):
            patch.delenv(name, raising=False)
        yield
