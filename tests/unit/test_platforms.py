"""Tests of the platform-specific flush and clock functions, with macOS simulated by patching."""

import errno
import os
import runpy
import time
from types import SimpleNamespace

import pytest

from replica.system import platforms

FULL = 51


@pytest.fixture
def calls(monkeypatch):
    """Record the flush system calls in order. Set ``calls.error`` to make `fcntl` fail."""
    found = SimpleNamespace(log=[], error=0)

    def control(descriptor, command):
        found.log.append(("fcntl", descriptor, command))
        if found.error:
            raise OSError(found.error, os.strerror(found.error))

    monkeypatch.setattr(platforms.fcntl, "fcntl", control)
    monkeypatch.setattr(platforms.os, "fsync", lambda descriptor: found.log.append(("fsync", descriptor)))
    monkeypatch.setattr(platforms.os, "fdatasync", lambda descriptor: found.log.append(("fdatasync", descriptor)))
    return found


def reload_platforms():
    """Load a fresh copy of the module under the current patches."""
    return SimpleNamespace(**runpy.run_path(platforms.__file__))


def test_flushes_use_fsync_and_fdatasync_by_default(calls, monkeypatch):
    monkeypatch.delattr(platforms.fcntl, "F_FULLFSYNC", raising=False)
    loaded = reload_platforms()
    loaded.flush(3)
    loaded.flush_data(4)
    assert calls.log == [("fsync", 3), ("fdatasync", 4)]


@pytest.mark.parametrize("name", ["flush", "flush_data"])
def test_flushes_use_fullfsync_where_it_exists(calls, monkeypatch, name):
    monkeypatch.setattr(platforms.fcntl, "F_FULLFSYNC", FULL, raising=False)
    monkeypatch.delattr(platforms.os, "fdatasync")
    flush = getattr(reload_platforms(), name)
    flush(3)
    assert calls.log == [("fcntl", 3, FULL)]
    calls.error = errno.ENOTSUP
    flush(3)
    assert calls.log[1:] == [("fcntl", 3, FULL), ("fsync", 3)]
    calls.error = errno.EIO
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        flush(3)


@pytest.mark.parametrize(
    ("platform", "clocks", "chosen"),
    [
        ("linux", {"CLOCK_BOOTTIME": 7, "CLOCK_MONOTONIC": 1}, 7),
        ("darwin", {"CLOCK_MONOTONIC": 6, "CLOCK_UPTIME_RAW": 8}, 6),
        ("freebsd14", {"CLOCK_MONOTONIC": 4}, None),
    ],
)
def test_the_clock_counts_suspended_time_where_possible(platform, clocks, chosen):
    module = SimpleNamespace(monotonic=lambda: None, clock_gettime=lambda clock: clock, **clocks)
    assert platforms.clock_of(platform, module)() == chosen


def test_the_clock_of_this_machine_is_monotonic():
    before = platforms.now()
    assert before <= platforms.now()
    assert platforms.now() >= time.monotonic() - 1, "it counts at least as much as time.monotonic"
