"""Model of a drive's volatile write cache, which may lose unflushed writes in a power cut.

The rules, which are those of ATA, NVMe and virtio-blk drives with a write-back cache:

- a write is visible to reads at once, and is held in volatile memory;
- a flush makes every write that completed before it durable; a write with FUA is durable when it completes;
- a sector (512 bytes) is atomic, and nothing larger is;
- the drive may make held sectors durable at any time and in any order. At a cut, any subset of them may have survived.

If a sector is written twice between flushes, either the later or the flushed content survives, never the earlier.
"""

import random
import threading
from dataclasses import dataclass
from typing import BinaryIO

SECTOR_BYTES = 512
CACHE_BYTES_MAX = 64 << 20
"""Cache capacity. Beyond it everything is written back, as a real drive may do at any time."""


@dataclass(frozen=True, slots=True)
class CacheLoss:
    """The number of sectors that were cached at a cut, and how many of them survived."""

    held: int
    survived: int


class VolatileCache:
    """A write cache in front of an image file. Thread-safe; each operation is atomic with respect to `cut`.

    With `honours_flush=False` the drive acknowledges flushes but persists nothing until it is closed, to show that a
    test detects this.
    """

    def __init__(self, image: BinaryIO, *, honours_flush: bool = True) -> None:
        self._image = image
        self._honours_flush = honours_flush
        self._held: dict[int, bytes] = {}  # sector number -> content
        self._lock = threading.Lock()
        self._down = False
        self._flush_fails = False
        self._dies_at_flush = False
        self._died = threading.Event()
        self.flushes = 0

    def read(self, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`, with any alignment. Raises PowerLost after a cut."""
        with self._lock:
            self._assert_powered()
            first = offset // SECTOR_BYTES
            last = (offset + length + SECTOR_BYTES - 1) // SECTOR_BYTES
            self._image.seek(first * SECTOR_BYTES)
            content = bytearray(self._image.read((last - first) * SECTOR_BYTES))
            if self._held:
                for sector in range(first, last):
                    held = self._held.get(sector)
                    if held is not None:
                        start = (sector - first) * SECTOR_BYTES
                        content[start : start + SECTOR_BYTES] = held
            start = offset - first * SECTOR_BYTES
            return bytes(content[start : start + length])

    def write(self, offset: int, content: bytes, *, durable: bool = False) -> None:
        """Cache whole sectors, or persist them if `durable` (FUA). Raises PowerLost after a cut."""
        if offset % SECTOR_BYTES or len(content) % SECTOR_BYTES:
            raise ValueError(f"a write of {len(content)} bytes at {offset} is not whole sectors")
        with self._lock:
            self._assert_powered()
            first = offset // SECTOR_BYTES
            count = len(content) // SECTOR_BYTES
            for index in range(count):
                self._held[first + index] = content[index * SECTOR_BYTES : (index + 1) * SECTOR_BYTES]
            if durable and self._honours_flush:
                self._make_durable(range(first, first + count))
            elif len(self._held) * SECTOR_BYTES > CACHE_BYTES_MAX and self._honours_flush:
                self._make_durable(list(self._held))

    def flush(self) -> None:
        """Persist all cached sectors. Raises OSError after `fail_flushes`, PowerLost after a cut."""
        with self._lock:
            self._assert_powered()
            if self._dies_at_flush and self._held:
                self._down = True
                self._died.set()
                raise PowerLost
            if self._flush_fails:
                raise OSError("injected flush failure")
            self.flushes += 1
            if self._honours_flush:
                self._make_durable(list(self._held))

    def fail_flushes(self) -> None:
        """Make every later flush fail without persisting anything. Reads and writes still work."""
        with self._lock:
            self._flush_fails = True

    def power_down_at_flush(self, timeout_s: float) -> bool:
        """Lose power just before the next non-empty flush. Return True if one arrived in time."""
        with self._lock:
            self._dies_at_flush = True
        return self._died.wait(timeout_s)

    def power_down(self) -> None:
        """Make every later operation raise PowerLost. `cut` decides which cached sectors survive."""
        with self._lock:
            self._down = True

    def cut(self, *, surviving: float, seed: int) -> CacheLoss:
        """Power down, and persist each cached sector with probability `surviving`."""
        with self._lock:
            self._down = True
            rng = random.Random(seed)
            sectors = sorted(self._held)
            survivors = [sector for sector in sectors if rng.random() < surviving]
            self._make_durable(survivors)
            self._held.clear()
            return CacheLoss(held=len(sectors), survived=len(survivors))

    def close(self) -> None:
        """Power down cleanly, persisting all cached sectors."""
        with self._lock:
            self._down = True
            self._make_durable(list(self._held))

    def _make_durable(self, sectors: range | list[int]) -> None:
        # One write per contiguous extent. The image is unbuffered, and the host's page cache outlives the guest.
        extent: list[bytes] = []
        start = 0
        for sector in sorted(sectors):
            if extent and sector != start + len(extent):
                self._write_extent(start, extent)
                extent = []
            if not extent:
                start = sector
            extent.append(self._held.pop(sector))
        if extent:
            self._write_extent(start, extent)

    def _write_extent(self, start: int, extent: list[bytes]) -> None:
        self._image.seek(start * SECTOR_BYTES)
        content = b"".join(extent)
        written = self._image.write(content)
        assert written == len(content), "a short write to the image: is the host's disk full?"

    def _assert_powered(self) -> None:
        if self._down:
            raise PowerLost


class PowerLost(Exception):
    """The drive has no power, so the request gets no reply, not even an error."""
