"""Fixtures for all tests."""

import signal

import pytest

pytest_plugins = ["tests.support.peers", "tests.support.replica_logs.plugin", "tests.support.worker_tuning"]


def pytest_configure():
    """Give child processes the default signal actions, even under `nohup` or in a shell's background job.

    Children inherit an ignored signal, but not a handler. One that does nothing keeps this process immune.
    """
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


@pytest.fixture(scope="session", autouse=True)
def private_home(tmp_path_factory):
    """Point SYNOD_HOME at a temporary directory, so that no test touches the user's spool or local store."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SYNOD_HOME", str(tmp_path_factory.mktemp("synod-home")))
        for name in ("SYNOD_SPOOL", "SYNOD_ARTIFACTS", "SYNOD_CONSOLE", "SYNOD_OFFLINE"):
            patch.delenv(name, raising=False)
        yield
