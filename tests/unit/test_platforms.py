"""What is done on macOS, told by a simulated one; and that this platform has what is asked of it."""

import errno
import os
import runpy
import time
from types import SimpleNamespace

import pytest

from replica import platforms

FULL = 51


@pytest.fixture
def calls(monkeypatch):
    """What the system is asked for, in order; file systems that answer an error can be had by ``calls.error``."""
    found = SimpleNamespace(log=[], error=0)

    def control(descriptor, command):
        found.log.append(("fcntl", descriptor, command))
        if found.error:
            raise OSError(found.error, os.strerror(found.error))

    monkeypatch.setattr(platforms.fcntl, "fcntl", control)
    monkeypatch.setattr(platforms.os, "fsync", lambda descriptor: found.log.append(("fsync", descriptor)))
    monkeypatch.setattr(platforms.os, "fdatasync", lambda descriptor: found.log.append(("fdatasync", descriptor)))
    return found


def as_loaded_now():
    """What the module makes of the system as it is patched."""
    return SimpleNamespace(**runpy.run_path(platforms.__file__))


def test_a_flush_is_what_the_system_calls_so(calls, monkeypatch):
    monkeypatch.delattr(platforms.fcntl, "F_FULLFSYNC", raising=False)
    loaded = as_loaded_now()
    loaded.flush(3)
    loaded.flush_data(4)
    assert calls.log == [("fsync", 3), ("fdatasync", 4)]


@pytest.mark.parametrize("name", ["flush", "flush_data"])
def test_where_that_stops_at_the_drives_cache_the_drive_is_asked(calls, monkeypatch, name):
    monkeypatch.setattr(platforms.fcntl, "F_FULLFSYNC", FULL, raising=False)
    monkeypatch.delattr(platforms.os, "fdatasync")
    flush = getattr(as_loaded_now(), name)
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
def test_the_clock_is_one_that_counts_sleep_where_there_is_one(platform, clocks, chosen):
    module = SimpleNamespace(monotonic=lambda: None, clock_gettime=lambda clock: clock, **clocks)
    assert platforms.clock_of(platform, module)() == chosen


def test_the_clock_of_this_machine_goes_on():
    before = platforms.now()
    assert before <= platforms.now()
    assert platforms.now() >= time.monotonic() - 1, "it counts at least what the other one does"
