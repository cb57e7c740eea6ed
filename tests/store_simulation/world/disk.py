"""Syncs that take virtual time, and power cuts. The files themselves are real.

Only `os.pwritev`, with which the WAL is written, can be torn. LMDB writes and syncs in C, out of reach.
"""

import os

from .scheduler import SCHEDULER

SECTOR_BYTES = 512
BLOCK_BYTES = 4096
BLOCKS = 1 << 25
DELAY_STEP_S = 0.05


def _write(descriptor, buffers, offset):
    content = b"".join(buffers)
    earlier = os.pread(descriptor, len(content), offset)
    SCHEDULER.process.overwritten.setdefault(descriptor, []).append((offset, earlier))
    return os.pwrite(descriptor, content, offset)


def _sync(descriptor):
    process, began = SCHEDULER.process, SCHEDULER.now
    if process.before_sync is not None:
        process.before_sync(descriptor)
    SCHEDULER.wait(process.machine.sync_s * (0.5 + SCHEDULER.random.random()))
    while SCHEDULER.now < began + max(process.machine.sync_delays, default=0):
        SCHEDULER.wait(DELAY_STEP_S)
    process.overwritten.pop(descriptor, None)


def _measure_space(_path):
    free = min(SCHEDULER.process.machine.free_bytes, default=BLOCKS * BLOCK_BYTES) // BLOCK_BYTES
    return os.statvfs_result((BLOCK_BYTES, BLOCK_BYTES, BLOCKS, free, free, BLOCKS, BLOCKS, BLOCKS, 0, 255))


def cut_power(process):
    """Switch off the machine of ``process``. Its peers get no FIN, and unsynced sectors may be lost."""
    process.machine.powered = False
    process.kill()
    lost_share = SCHEDULER.random.choice([0.2, 0.7, 1.0])
    for descriptor, writes in process.overwritten.items():
        for offset, earlier in reversed(writes):
            for start in range(0, len(earlier), SECTOR_BYTES):
                if SCHEDULER.random.random() < lost_share:
                    os.pwrite(descriptor, earlier[start : start + SECTOR_BYTES], offset + start)


def install():
    real_close = os.close

    def close(descriptor):
        SCHEDULER.process.overwritten.pop(descriptor, None)  # the number will name another file
        real_close(descriptor)

    os.statvfs = os.fstatvfs = _measure_space
    os.fsync = os.fdatasync = _sync
    os.pwritev, os.close = _write, close
