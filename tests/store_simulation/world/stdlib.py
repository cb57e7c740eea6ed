"""Points the standard library at the simulated world. This cannot be undone, so pytest's process never does it."""

import asyncio
import errno
import os
import queue
import random
import subprocess
import sys
import threading
import time
from concurrent import futures

from . import disk, network, threads
from .scheduler import SCHEDULER

WALL_CLOCK_START_S = 1_900_000_000

WALL_CLOCK_ERROR_MAX_S = 1.0
"""As under NTP. A login expires by the wall clock, so two clocks must differ by less than the shortest one lasts."""

_ENTROPY = random.Random(0)


def _read_wall_clock():
    error_s = SCHEDULER.now * (SCHEDULER.process.machine.clock_rate - 1)
    return WALL_CLOCK_START_S + SCHEDULER.now + max(-WALL_CLOCK_ERROR_MAX_S, min(error_s, WALL_CLOCK_ERROR_MAX_S))


def install():
    """Call this before importing code that may bind a name such as `time.monotonic`."""
    _install_clocks()
    _install_entropy()
    _align_asyncio()
    threads.install()
    disk.install()
    network.install()
    os.getpid = lambda: SCHEDULER.process.pid
    os.cpu_count = lambda: 2
    os.sched_getaffinity = lambda _: {0, 1}
    subprocess.Popen.__init__ = _fail_to_spawn
    sys.set_asyncgen_hooks(finalizer=lambda generator: asyncio.ensure_future(generator.aclose()))
    hash_in_order(threading.Thread)
    hash_in_order(futures.Future)


def seed(number):
    SCHEDULER.random.seed(f"scheduler {number}")
    _ENTROPY.seed(f"entropy {number}")
    random.seed(number)


def hash_in_order(cls):
    """Number the instances as they are hashed, because the default hash orders a set by memory address."""
    serials, pinned = {}, []

    def serial(self):
        if id(self) not in serials:
            serials[id(self)] = len(pinned)
            pinned.append(self)  # or another object could get its address
        return serials[id(self)]

    cls.__hash__ = serial


def _install_clocks():
    monotonic = SCHEDULER.monotonic
    time.monotonic = time.perf_counter = threading._time = queue.time = monotonic
    time.monotonic_ns = time.perf_counter_ns = lambda: round(monotonic() * 1e9)
    time.clock_gettime = lambda _: monotonic()
    time.time = _read_wall_clock
    time.time_ns = lambda: round(time.time() * 1e9)
    time.process_time = time.thread_time = lambda: 0.0
    time.sleep = SCHEDULER.wait


def _install_entropy():
    initialize = random.Random.__init__
    random.Random.__init__ = lambda self, x=None: initialize(self, _ENTROPY.getrandbits(64) if x is None else x)
    os.urandom = random._urandom = _ENTROPY.randbytes


def _align_asyncio():
    """Make two functions that Python 3.12 changed take the same iterations everywhere, so that seeds replay alike."""
    gather = asyncio.gather

    async def wait_for(awaitable, timeout):  # noqa: ASYNC109
        async with asyncio.timeout(timeout):
            return await awaitable

    def pending(awaitable):
        return wait_for(awaitable, None) if asyncio.isfuture(awaitable) and awaitable.done() else awaitable

    asyncio.wait_for = wait_for
    asyncio.gather = lambda *awaitables, **options: gather(*map(pending, awaitables), **options)


def _fail_to_spawn(*_, **__):
    raise FileNotFoundError(errno.ENOENT, "child processes are not simulated")
