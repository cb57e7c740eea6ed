"""Garbage collection: removes the versions that compaction has made unreadable.

`History.compact` raises the oldest readable revision. That is replicated state. Freeing the space is each replica's own
background work, and stays behind the oldest revision that a running read has pinned.

The collector follows the change log in batches. For each key of a batch it removes everything before the key's last
write in the batch, and that write too if it is a deletion. A batch's last change record stays until the next batch, so
that a watch can start at the compacted revision; a key that it names and that has no version there was deleted.
Collecting a batch twice is harmless, so a checkpoint may fall in the middle of one.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from .change_log import ChangeLog
from .history_records import remove_before
from .layout import CHANGES, CorruptState, pack_revision
from .steps import SCANNED_KEYS_PER_COST, CostMeter, Steps
from .store import Store

BATCH_KEYS_MAX: Final = 2048
"""A batch ends at this many distinct keys; a single revision may have more."""

BATCH_RECORDS_MAX: Final = 256
"""Or at this many change records, which are deleted in one step."""

KEYS_PER_STEP: Final = 4096


class GarbageCollector:
    """The progress of one history's garbage collection, and the revisions that readers have pinned against it."""

    def __init__(self, store: Store, meter: CostMeter, collected: int) -> None:
        self._store = store
        self._meter = meter
        self.collected = collected
        """Everything that is unreadable at this revision has been removed."""
        self.floor = collected
        """The oldest revision that is still intact. Above ``collected`` while a batch is being removed."""
        self.pins: Counter[int] = Counter()
        self.removed_bytes = 0
        """About how much was removed since the owner of the store last reset this. It is not stored."""
        self._obsolete: dict[bytes, int] = {}
        """What is left of the current batch: each key with the revision of its last write."""
        self._resume = 0
        """Where the removal of the last of those keys continues, if it has begun."""
        self._records: list[bytes] = []
        """The change records that the current batch makes obsolete."""

    def target(self, compacted: int) -> int:
        """Return how far garbage may be collected now."""
        return min(compacted, min(self.pins, default=compacted))

    def begin_batch(self, changes: ChangeLog, target: int, writes: int) -> Steps[None]:
        """Choose about ``writes`` writes up to ``target``, all of which are in the store, for `finish_batch`."""
        obsolete: dict[bytes, int] = {}
        records: list[bytes] = []
        began = reached = self.collected
        seen = 0
        if (kept := changes.stored_at(reached)) is not None and kept.last == reached:
            records.append(pack_revision(kept.first))
        while (
            seen < writes and len(obsolete) < BATCH_KEYS_MAX and len(records) < BATCH_RECORDS_MAX and reached < target
        ):
            record = changes.stored_at(reached + 1)
            if record is None:
                raise CorruptState(CHANGES, pack_revision(reached + 1), "it is missing")
            end = min(record.last, target)
            if record.shared:
                for start in range(0, len(record.keys), KEYS_PER_STEP):
                    obsolete.update(dict.fromkeys(keys := record.keys[start : start + KEYS_PER_STEP], end))
                    yield len(keys) // SCANNED_KEYS_PER_COST
            else:
                obsolete.update(
                    zip(record.keys[reached + 1 - record.first :], range(reached + 1, end + 1), strict=False)
                )
            records.append(pack_revision(record.first))
            reached = end
            seen += len(record.keys)
            yield self._meter.take() + 1 + min(len(record.keys), KEYS_PER_STEP) // SCANNED_KEYS_PER_COST
            if self.floor != began:
                return  # another caller has begun a batch
        if began < reached <= self.target(reached):
            self.floor, self._obsolete, self._records = reached, obsolete, records[:-1]

    def finish_batch(self) -> Steps[None]:
        """Remove the current batch, if there is one. Several callers may run this at once; they share the work."""
        meter = self._meter
        while self._obsolete:
            key, revision = self._obsolete.popitem()
            self._resume, removed_bytes = remove_before(
                self._store, key, revision, meter, collected=self.collected, resume=self._resume
            )
            self.removed_bytes += removed_bytes
            if self._resume:
                self._obsolete[key] = revision
            if meter.step_due and self._obsolete:
                yield meter.take()
        if self.collected < self.floor:
            self._store.delete_many(CHANGES, self._records)
            meter.records += len(self._records)
            self.collected, self._obsolete, self._records = self.floor, {}, []

    def skip(self, changes: ChangeLog, revision: int) -> None:
        """Move on to ``revision``; nothing was written between ``collected`` and it."""
        if (kept := changes.stored_at(self.collected)) is not None:
            self._store.delete(CHANGES, pack_revision(kept.first))
        self.collected = self.floor = revision
