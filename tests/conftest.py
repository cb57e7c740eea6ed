"""Fixtures for all tests."""

import os
import signal
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

pytest_plugins = [
    "tests.support.peers",
    "tests.support.replica_logs.plugin",
    "tests.support.selection",
    "tests.support.worker_tuning",
]

# A failed assertion in a shared helper shows its values, as one in a test does.
for _path in Path(__file__).parent.rglob("*_support.py"):
    pytest.register_assert_rewrite(".".join(_path.relative_to(Path(__file__).parents[1]).with_suffix("").parts))

COSTLY_TIMEOUT_S = 900
"""A timeout only ends a test that hangs. Half a minute of CPU time takes several minutes on a slow, shared machine."""


def pytest_configure():
    """Give child processes the default signal actions, even under `nohup` or in a shell's background job.

    Children inherit an ignored signal, but not a handler. One that does nothing keeps this process immune.
    """
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)


def pytest_collection_modifyitems(items):
    """Give `heavy` and `slow` tests a longer timeout, unless they state their own."""
    for item in items:
        costly = item.get_closest_marker("heavy") or item.get_closest_marker("slow")
        if costly and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(COSTLY_TIMEOUT_S))


@pytest.fixture(scope="session", autouse=True)
def private_home(tmp_path_factory):
    """Point SYNOD_HOME at a temporary directory, so that no test touches the user's spool or local store."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SYNOD_HOME", str(home := tmp_path_factory.mktemp("synod-home")))
        patch.setenv("XDG_DATA_HOME", str(tmp_path_factory.mktemp("data-home")))
        for name in ("SYNOD_SPOOL", "SYNOD_ARTIFACTS", "SYNOD_CONSOLE", "SYNOD_OFFLINE", "SYNOD_DISABLED"):
            patch.delenv(name, raising=False)
        yield home


@pytest.fixture(autouse=True)
def withdrawn_choice(private_home):
    """Keep a cluster that one test's `synod cluster up` has chosen from becoming the next one's store."""
    yield
    (private_home / "choice.json").unlink(missing_ok=True)


@pytest.fixture(autouse=True)
def forgotten_open_runs():
    """Keep a run that one test leaves open from enclosing what the next one publishes."""
    yield
    if records := sys.modules.get("synod.metadata.objects.input_records"):
        records._OPEN_RUNS.set(())


@pytest.fixture(autouse=True)
def restored_connection_variables():
    """Keep one test's credentials and endpoints from reaching the next.

    Two patches of one variable leave a value behind if they are undone in the order in which they were made.
    """
    names = ("SYNOD_TOKEN", "SYNOD_USER", "SYNOD_PASSWORD", "SYNOD_ENDPOINTS", "SYNOD_PREFIX")
    before = {name: os.environ[name] for name in names if name in os.environ}
    yield
    for name in names:
        os.environ.pop(name, None)
    os.environ.update(before)


class _SnapshotDict(dict):
    def __iter__(self):
        return iter(list(self.keys()))


@pytest.fixture(scope="session", autouse=True)
def thread_safe_memory_storage():
    """Let threads share ``memory://``. To open a file, fsspec iterates over all names while others may add one."""
    with pytest.MonkeyPatch.context() as patch:
        if find_spec("fsspec"):
            patch.setattr("fsspec.implementations.memory.MemoryFileSystem.store", _SnapshotDict())
        yield
