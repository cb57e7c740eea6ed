"""Free-space checks that reject writes, and then pause the replica, before its disk or an LMDB map fills up.

Two things can run out: the file system, and the fixed, sparse address range that LMDB maps for an environment. Both
keep a reserve, because proposed commands must still be written and truncating the log also writes. Results are cached
briefly, since the system call costs more than a command.

There are three thresholds:

1. Commands that add data are rejected. Deletions are still accepted, or a full store could never be emptied.
2. Deletions are rejected too. They write first (a log record, a tombstone) and free space only after compaction. They
   also copy the pages that they touch, so in a small map they should be done in batches.
3. The replica *pauses*. This covers writes that it does not control: the leader's proposals, and other users of the
   disk. A paused replica writes nothing and behaves as if partitioned, which every protocol tolerates, and resumes when
   space is available. The remaining space is for writes in flight.

LMDB reuses free pages but never returns them to the file system. So usage counts pages in use, not file sizes, and free
pages inside the files make up for part of a missing reserve.

A commit that still fails because the disk filled up between checks is fatal and is not retried. LMDB may have written
part of it, and not every file system distinguishes a retryable write error from a failed sync, after which the disk's
contents are unknown. The replica exits with a one-line error, has acknowledged none of the commit, and can be restarted
once there is space.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import msgspec

FREE_BYTES_MIN: Final = 256 << 20
"""Below this much free space in the file system, proposals are refused."""

FREE_SHARE_REMOVING: Final = 0.5
"""Below this share of the reserve, deletions are rejected too."""

FREE_SHARE_REUSING: Final = 0.75
"""Below this share of the reserve, free pages inside the files do not count. It exceeds `FREE_SHARE_REMOVING`, so that
files which grow through fragmentation leave space for deletions.
"""

FREE_SHARE_PAUSE: Final = 0.25
"""Below this share of the reserve, the replica pauses."""

FREE_SHARE_RESUME: Final = 0.375
"""At this share of the reserve, a paused replica resumes."""

MAP_USED_PAUSE: Final = 0.98
"""Above this share of a map in use, the replica pauses: it needs a larger map."""

MAP_USED_MAX: Final = 0.85
"""Above this share of a map in use, the environment is nearly full. The rest is for truncation, which copies pages, and
for fragmentation by large records.
"""

MAP_USED_REMOVING_MAX: Final = 0.95
"""Above this share removals are refused, too."""

HEADROOM_RESERVES: Final = 2
"""A replica takes over from a nearly full one only with this many reserves free, so that disks which fill together do
not pass the leadership around.
"""

FRESHNESS_S: Final = 0.25
"""The longest time for which a result is cached."""

FILLING_BYTES_PER_S: Final = 2e9
"""An upper bound on how fast a disk fills. A cached result expires before the next threshold can be reached."""

FRESHNESS_MIN_S: Final = 0.001


class Usage(msgspec.Struct, frozen=True, kw_only=True):
    """The space usage of one LMDB environment."""

    name: str
    map_bytes: int
    """The size of the map. A commit that needs more fails."""
    used_bytes: int
    """The size of the branch, leaf and overflow pages in use."""
    file_bytes: int
    """The size of the file, including free pages that LMDB will reuse."""

    @property
    def free_bytes(self) -> int:
        """The size of those free pages."""
        return max(0, self.file_bytes - self.used_bytes)


class SpaceGuard:
    """Checks the free space of one data directory's file system and LMDB maps."""

    def __init__(
        self,
        path: Path,
        sources: Sequence[Callable[[], Usage]],
        *,
        free_bytes_min: int = FREE_BYTES_MIN,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._path = path
        self._sources = tuple(sources)
        self._free_bytes_min = free_bytes_min
        self._clock = clock
        self._fresh_until = float("-inf")
        self._reason: str | None = None
        self._reason_removing: str | None = None
        self._margin_bytes = 0.0
        self._resume_free_bytes = 0.0
        self.free_bytes = 0
        """The file system's free space when `nearly_full` last measured it."""
        self.freshness_s = FRESHNESS_S
        self.pretend_full = False
        """Simulate a full disk, for experiments. Takes effect immediately."""

    def nearly_full(self, *, removing: bool = False) -> str | None:
        """Return why proposals should be rejected, or None. Pass ``removing`` if they only delete data."""
        if self.pretend_full:
            return f"{self._path}: the disk is full (injected fault)"
        now = self._clock()
        if now >= self._fresh_until:
            self._reason, self._reason_removing = self._check()
            holds = max(FRESHNESS_MIN_S, self._margin_bytes / FILLING_BYTES_PER_S)
            self._fresh_until = now + min(self.freshness_s, holds)
        return self._reason_removing if removing else self._reason

    def growth_bytes_max(self, usage: Usage) -> int:
        """Return by how much an environment can grow until writes are rejected, at the last measured free space."""
        on_disk = self.free_bytes - self._free_bytes_min + usage.free_bytes
        return max(0, min(int(usage.map_bytes * MAP_USED_MAX) - usage.used_bytes, on_disk))

    def has_headroom(self) -> bool:
        """Return True if the file system and the maps are far from nearly full. The result is not cached."""
        status = os.statvfs(self._path)
        if self.pretend_full or status.f_bavail * status.f_frsize < HEADROOM_RESERVES * self._free_bytes_min:
            return False
        used_max = 1 - HEADROOM_RESERVES * (1 - MAP_USED_MAX)
        return all(usage.used_bytes <= usage.map_bytes * used_max for usage in (source() for source in self._sources))

    def exhausted(self) -> str | None:
        """Return why the replica should pause, or None. The result is not cached.

        There is hysteresis: resuming needs more free space than the threshold for pausing.
        """
        status = os.statvfs(self._path)
        free = status.f_bavail * status.f_frsize
        wanted = self._free_bytes_min * FREE_SHARE_PAUSE
        if free < max(wanted, self._resume_free_bytes):
            self._resume_free_bytes = self._free_bytes_min * FREE_SHARE_RESUME
            return (
                f"{self._path}: the file system has {free >> 20} MiB left: the replica is paused until there are "
                f"{int(self._resume_free_bytes) >> 20} MiB; free space, or move it to a larger disk"
            )
        self._resume_free_bytes = 0.0
        for usage in (source() for source in self._sources):
            if usage.used_bytes > usage.map_bytes * MAP_USED_PAUSE:
                return (
                    f"{self._path}: {usage.name} uses {usage.used_bytes >> 20} MiB of a map of "
                    f"{usage.map_bytes >> 20} MiB: the replica is paused; start it with a larger map"
                )
        return None

    def _check(self) -> tuple[str | None, str | None]:
        """Return the reason to reject additions and the reason to reject deletions, each None if there is none."""
        status = os.statvfs(self._path)
        self.free_bytes = free = status.f_bavail * status.f_frsize
        reserve = self._free_bytes_min
        self._margin_bytes = free - reserve
        usages = [source() for source in self._sources]
        for usage in usages:
            if usage.used_bytes > usage.map_bytes * MAP_USED_MAX:
                full = f"{self._path}: {usage.name} uses {usage.used_bytes >> 20} MiB of a map of "
                full += f"{usage.map_bytes >> 20} MiB; "
                if usage.used_bytes > usage.map_bytes * MAP_USED_REMOVING_MAX:
                    full += "even deletions are rejected: take a snapshot, or start with a larger map"
                    return full, full
                reason = full + "take a snapshot, delete data and compact, or start with a larger map"
                break
        else:
            reason = None
        if free < reserve:
            lacking = (
                f"{self._path}: the file system has {free >> 20} MiB left, {reserve >> 20} MiB are kept in reserve; "
            )
            if free < reserve * FREE_SHARE_REMOVING:
                lacking += "even deletions are rejected: free space, or move the replica to a larger disk"
                return lacking, lacking
            reusable = min((usage.free_bytes for usage in usages), default=0)
            if free < reserve * FREE_SHARE_REUSING or free + reusable < reserve:
                reason = lacking + "free space, delete data and compact, or move the replica to a larger disk"
        return reason, None
