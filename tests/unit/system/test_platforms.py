"""Tests of the platform-specific functions, with macOS simulated by patching."""

import errno
import os
import resource
import runpy
import time
from types import SimpleNamespace

import psutil
import pytest

from bench.runs.process_usage import usage_of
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
    monkeypatch.setattr(
        platforms.os, "fdatasync", lambda descriptor: found.log.append(("fdatasync", descriptor)), raising=False
    )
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


@pytest.mark.parametrize(("platform", "reported"), [("linux", 2048), ("darwin", 2 << 20)])
def test_peak_memory_is_in_bytes(monkeypatch, platform, reported):
    monkeypatch.setattr(platforms, "sys", SimpleNamespace(platform=platform))
    monkeypatch.setattr(resource, "getrusage", lambda _: SimpleNamespace(ru_maxrss=reported))
    assert platforms.peak_resident_bytes() == 2 << 20


@pytest.mark.parametrize(
    ("soft", "hard", "raised"),
    [(1024, 500_000, 500_000), (256, resource.RLIM_INFINITY, 10_240), (20_000, resource.RLIM_INFINITY, 20_000)],
)
def test_the_limit_on_open_files_rises_even_if_the_hard_limit_is_rejected(monkeypatch, soft, hard, raised):
    accepted = []

    def set_limits(_, limits):
        if limits[0] == resource.RLIM_INFINITY:
            raise ValueError("current limit exceeds maximum limit")
        accepted.append(limits)

    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, hard))
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    platforms.raise_open_files_limit()
    assert accepted == [(raised, hard)]


def test_a_benchmark_meters_a_process_without_disk_counters(monkeypatch):
    monkeypatch.delattr(psutil.Process, "io_counters", raising=False)
    usage = usage_of(os.getpid())
    assert usage.user_s > 0
    assert usage.memory_bytes > 1 << 20
    assert usage.written_bytes == 0
