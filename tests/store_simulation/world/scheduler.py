"""Virtual time, and the machines, processes and threads that run in it.

A thread is a greenlet, which is never preempted: time advances only while all threads wait.
"""

import asyncio
import random
import traceback
from heapq import heappop, heappush
from itertools import count

from greenlet import getcurrent, greenlet

FIRST_PID = 1 << 23
"""Beyond the kernel's range, so that no real process is ever taken for a simulated one."""


class Machine:
    """A host with one address, one clock and one disk."""

    def __init__(self, name, address, *, clock_rate=1.0, sync_s=0.001):
        self.name, self.address = name, address
        self.clock_rate, self.sync_s = clock_rate, sync_s
        self.sync_delays = []
        """The longest of these is added to each sync."""
        self.free_bytes = []
        """The smallest of these is what the disk has left. Without any, it has ample space."""
        self.boots = 0
        self.boot()

    def boot(self):
        self.powered = True
        self.boots += 1
        self.clock_offset_s = random.Random(f"{self.name} {self.boots}").randrange(100, 5000)


class Process:
    """Threads that pause and die together."""

    def __init__(self, machine, pid):
        self.machine, self.pid = machine, pid
        self.alive = True
        self.pauses = 0
        self.sockets = {}
        """Used as an ordered set."""
        self.overwritten = {}
        """By descriptor: the offset and earlier content of each write since the last sync."""
        self.before_sync = None
        self.deferred = []

    def pause(self):
        self.pauses += 1

    def resume(self):
        self.pauses -= 1
        deferred, self.deferred = self.deferred, []
        for thread in deferred:
            thread.wake()

    def kill(self):
        """End the process as SIGKILL does: none of its code runs again."""
        self.alive = False
        for socket in list(self.sockets):
            socket.close()


class Thread(greenlet):
    """A thread of a simulated process. It starts by itself."""

    def __init__(self, process, target, facade=None):
        super().__init__(parent=SCHEDULER.greenlet)
        self.process, self._target = process, target
        self.facade = facade
        """Its `threading.Thread`, unless it is a main thread."""
        self.loop = None
        self._wakeups = 0
        SCHEDULER.threads.append(self)
        self.ident = len(SCHEDULER.threads)
        self.wake()

    def run(self):
        try:
            self._target()
        except BaseException:  # noqa: BLE001 - reported
            SCHEDULER.fail("exception", traceback.format_exc())

    def wake(self, delay_s=0.0):
        """End the current wait after ``delay_s``, unless it has ended by then."""
        SCHEDULER.call_at(SCHEDULER.now + delay_s, self._resume, self._wakeups)

    def _resume(self, wakeups):
        process = self.process
        if wakeups != self._wakeups or not process.alive:
            return
        if process.pauses:
            process.deferred.append(self)
            return
        self._wakeups += 1
        SCHEDULER.process = process
        asyncio._set_running_loop(self.loop)
        self.switch()


class Scheduler:
    """The event queue of a run. The first violation ends the run."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.now = 0.0
        self.random = random.Random(0)
        self.greenlet = getcurrent()
        self.threads = []
        """Never shrinks: greenlet would run the ``finally`` blocks of a killed thread that is freed."""
        self.violation = None
        self.verbose = False
        self._events = []
        self._sequence, self._pids = count(), count(FIRST_PID)
        self.process = self.create_process(Machine("simulator", "192.0.2.255"))
        """The process that is running."""

    def create_process(self, machine):
        return Process(machine, next(self._pids))

    def call_at(self, when, callback, argument):
        heappush(self._events, (when, next(self._sequence), callback, argument))

    def run(self, main, limit_s):
        """Run until the thread ``main`` ends."""
        events = self._events
        while not main.dead and self.violation is None:
            if not events or self.now > limit_s:
                self.fail("hang", "the scenario does not end")
                return
            self.now, _, callback, argument = heappop(events)
            callback(argument)

    def monotonic(self):
        """Return the time on the clock of the running process."""
        machine = self.process.machine
        return machine.clock_offset_s + self.now * machine.clock_rate

    def wait(self, timeout_s=None):
        """Block the running thread until it is woken, or its own clock has advanced by ``timeout_s``."""
        thread = getcurrent()
        if timeout_s is not None:
            thread.wake(timeout_s / thread.process.machine.clock_rate)
        # Python 3.14 keeps the current task with the real thread, which all greenlets share.
        task = thread.loop and asyncio.current_task(thread.loop)
        if task:
            asyncio._leave_task(thread.loop, task)
        self.greenlet.switch()
        if task:
            asyncio._enter_task(thread.loop, task)

    def log(self, text):
        if self.verbose:
            print(f"{self.now:10.5f} {self.process.machine.name:12} {text}")  # noqa: T201

    def fail(self, check, details):
        self.log(f"VIOLATION of {check}: {details}")
        self.violation = self.violation or (check, f"at {self.now:.3f} s on {self.process.machine.name}: {details}")


SCHEDULER = Scheduler()
