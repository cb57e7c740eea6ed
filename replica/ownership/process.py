"""The record of a process that writes to a directory, and the proofs that it is alive or dead."""

from __future__ import annotations

import enum
import math
import os
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

import msgspec

from replica.ownership import mounts
from replica.text.output import printable

RECORD_BYTES: Final = 512
"""Records are padded to one size, so that a host which has cached the size of one reads all of the next."""


class Liveness(enum.Enum):
    """What can be proved about a process."""

    ALIVE = enum.auto()
    DEAD = enum.auto()
    UNKNOWN = enum.auto()


class Kernel(msgspec.Struct, frozen=True):
    """A running Linux kernel, and a process's namespaces in it. All are empty on other platforms."""

    boot_id: str = ""
    pid_namespace: str = ""
    time_namespace: str = ""
    network_namespace: str = ""


def current_kernel() -> Kernel:
    """Return the kernel and namespaces of this process."""
    if sys.platform == "linux":
        with suppress(OSError):
            boot_id = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
            return Kernel(boot_id, *(_read_link(f"/proc/self/ns/{name}") for name in ("pid", "time", "net")))
    return Kernel()


class ProcessRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A process and its view of a directory, stored as JSON. It may only gain fields with defaults."""

    host: str = ""
    """No proof of death depends on it: names change, and repeat."""
    pid: int = 0
    """0 in the stand-in for a missing or unreadable record."""
    start_ticks: int = 0
    """The start time, which distinguishes processes with the same id; 0 if unknown."""
    kernel: Kernel = Kernel()
    device: int = 0
    inode: int = 0
    local: bool = True
    """The process saw the directory on a known local file system."""
    locked: bool = True
    """The process holds a ``flock`` while it writes."""
    nonce: str = ""
    format: int = 1

    @classmethod
    def create(cls, directory: Path, *, locked: bool, pid: int = 0) -> Self:
        """Describe this process, or one that it has started. Raises `OSError`."""
        pid, status = pid or os.getpid(), directory.stat()
        return cls(
            host=socket.gethostname(),
            pid=pid,
            start_ticks=_process_status(pid).start_ticks,
            kernel=current_kernel(),
            device=status.st_dev,
            inode=status.st_ino,
            local=mounts.is_local(directory),
            locked=locked,
            nonce=os.urandom(8).hex(),
        )

    @classmethod
    def read(cls, path: Path) -> Self | None:
        """Read a record; None if there is none. Raises `OSError`."""
        try:
            return msgspec.json.decode(path.read_bytes(), type=cls)
        except FileNotFoundError:
            return None
        except (msgspec.MsgspecError, UnicodeDecodeError):
            return cls()

    def encode(self) -> bytes:
        """Return the content of the record's file."""
        return msgspec.json.encode(self).ljust(RECORD_BYTES)

    def __str__(self) -> str:
        return f"process {self.pid} on the host {printable(self.host)}" if self.pid else "an unknown process"

    def liveness(self, directory: Path, *, lock_is_free: bool) -> Liveness:
        """Decide whether the process still uses ``directory``. Raises `OSError`."""
        here = current_kernel()
        same_kernel = bool(here.boot_id) and here.boot_id == self.kernel.boot_id
        # Both views must be local: a file server does not see the locks of a client that keeps them to itself.
        local = self.local and mounts.is_local(directory)
        if lock_is_free and self.locked and (local or (same_kernel and self.device == directory.stat().st_dev)):
            return Liveness.DEAD
        if not same_kernel or here.pid_namespace != self.kernel.pid_namespace or not 0 < self.pid < 1 << 31:
            return Liveness.UNKNOWN
        try:
            os.kill(self.pid, 0)
        except ProcessLookupError:
            return Liveness.DEAD
        except PermissionError:
            pass  # another user's
        status = _process_status(self.pid)
        comparable = status.start_ticks and self.start_ticks and here.time_namespace == self.kernel.time_namespace
        reused = comparable and status.start_ticks != self.start_ticks
        return Liveness.DEAD if status.exited or reused else Liveness.ALIVE

    def shares_loopback(self, directory: Path) -> bool:
        """Return True if this process can reach a port that the other has opened on 127.0.0.1."""
        here = current_kernel()
        if here.boot_id and self.kernel.boot_id:
            return (here.boot_id, here.network_namespace) == (self.kernel.boot_id, self.kernel.network_namespace)
        return self.host == socket.gethostname() or (self.local and mounts.is_local(directory))


def process_age_s() -> float:
    """Return how long ago this process has started; infinity if the system does not tell."""
    if sys.platform == "linux" and (ticks := _process_status(os.getpid()).start_ticks):
        age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
        return age_s if age_s >= 0 else math.inf
    return math.inf


class _ProcessStatus(NamedTuple):
    start_ticks: int = 0
    exited: bool = False


def _process_status(pid: int) -> _ProcessStatus:
    if _read_link("/proc/self") == str(os.getpid()):  # else /proc is absent, or of another namespace
        with suppress(OSError, IndexError):
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            state, threads, start_ticks = fields[0], int(fields[17]), int(fields[19])
            return _ProcessStatus(start_ticks, exited=state in {b"Z", b"X"} and threads <= 1)
    return _ProcessStatus()


def _read_link(path: str) -> str:
    try:
        return os.readlink(path)
    except OSError:
        return ""
