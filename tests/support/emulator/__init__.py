"""A QEMU virtual machine whose power can be cut, for testing durability.

Killing a process proves nothing about syncing: its writes stay in the kernel's page cache and reach the disk later.
Only a machine that loses its memory distinguishes a store that syncs from one that does not. This machine uses software
emulation (TCG), so it needs neither hardware virtualisation nor privileges. A write passes three layers:

1. The guest's page cache. It is in QEMU's memory, so a cut always loses it.
2. The drive's volatile write cache (`VolatileCache`). This process serves the guest's disk over NBD, and caches written
   sectors until the guest sends FLUSH. At a cut, a subset of them survives: none, all, or a seeded random choice. Like
   a real drive, it tears writes, and reorders those that no flush separates.
3. The image file, which is durable because the host never loses power.

The guest mounts the host's root file system read-only (9p), so programs and packages need no image. It has the data
disk at `DATA_DIRECTORY` (ext4, journal replayed at mount), a directory shared with the host at `EXCHANGE_DIRECTORY`,
and loopback. `/run`, which contains `TMPDIR` and `HOME`, is a tmpfs.

The host records the command's standard output, through a port that is independent of the disk and the guest's memory.
These lines are the record of acknowledgements. A partial line does not count. Lines still in the guest at the cut are
lost, but every recorded acknowledgement was made before the cut.

Not modelled: a drive that loses flushed data, bit rot, and failure of the host.
"""

from tests.support.emulator.cache import VolatileCache
from tests.support.emulator.disk import Disk
from tests.support.emulator.errors import EmulatorError, EmulatorUnavailable, MachineEnded
from tests.support.emulator.machine import (
    DATA_DIRECTORY,
    EXCHANGE_DIRECTORY,
    Emulator,
    Machine,
    Outcome,
    PowerCut,
    Writeback,
)

__all__ = [
    "Emulator",
    "Machine",
    "Outcome",
    "PowerCut",
    "Writeback",
    "Disk",
    "VolatileCache",
    "DATA_DIRECTORY",
    "EXCHANGE_DIRECTORY",
    "EmulatorError",
    "EmulatorUnavailable",
    "MachineEnded",
]
