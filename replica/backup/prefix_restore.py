"""Writes earlier values of keys back into a running store, as new revisions.

Each key is read and then written on condition that it has not changed. So the restore is not atomic, never overwrites a
value that it has not looked at, and can be repeated.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterable, Iterator, Sequence
from enum import StrEnum
from typing import Final

from replica.client import AsyncStore, ConditionFailed, KeyValue

BATCH_KEYS: Final = 256
BATCH_BYTES: Final = 2 << 20
"""The keys that are in flight together."""

ATTEMPTS: Final = 16
"""After so many conflicts with other writers of one key, the restore fails."""


class Outcome(StrEnum):
    """What a restore does with one key."""

    CREATED = "created"
    OVERWRITTEN = "overwritten"
    UNCHANGED = "unchanged"
    DIFFERENT = "different"
    """It has another value now, which is kept."""
    LEASED = "leased"
    """It had a lease, or has one now. Without its holder, a lock or a registration would never end."""


class PrefixRestore:
    """Copies the keys under ``prefix`` to those under ``target``."""

    def __init__(self, store: AsyncStore, prefix: bytes, target: bytes, *, overwrite: bool, dry_run: bool) -> None:
        self._store, self._prefix, self._target = store, prefix, target
        self._overwrite, self._dry_run = overwrite, dry_run
        self.counts: Counter[Outcome] = Counter()
        """The keys that are done, also if the restore has failed."""

    def target_of(self, key: bytes) -> bytes:
        """Return the key to which an earlier one is restored. Raises `InvalidArgument` if that is too long."""
        return self._store.key(self._target + key.removeprefix(self._prefix))

    async def run(self, pages: AsyncIterable[Sequence[KeyValue]]) -> None:
        """Restore the earlier items. Raises `SynodError`, once no write is in flight."""
        async for page in pages:
            for batch in _batches(page):
                outcomes = await asyncio.gather(*map(self._restore, batch), return_exceptions=True)
                self.counts.update(each for each in outcomes if isinstance(each, Outcome))
                for each in outcomes:
                    if isinstance(each, BaseException):
                        raise each

    async def _restore(self, earlier: KeyValue) -> Outcome:
        if earlier.lease:
            return Outcome.LEASED
        key, attempts = self.target_of(earlier.key), ATTEMPTS
        while True:
            current = await self._store.get(key, consistency="linearizable")
            outcome = self._decide(earlier, current)
            if self._dry_run or outcome not in {Outcome.CREATED, Outcome.OVERWRITTEN}:
                return outcome
            try:
                await self._store.put(key, earlier.value, if_revision=current.mod_revision if current else 0)
            except ConditionFailed:
                if not (attempts := attempts - 1):
                    raise
            else:
                return outcome

    def _decide(self, earlier: KeyValue, current: KeyValue | None) -> Outcome:
        if current is None:
            return Outcome.CREATED
        if current.lease:
            return Outcome.LEASED
        if current.value == earlier.value:
            return Outcome.UNCHANGED
        return Outcome.OVERWRITTEN if self._overwrite else Outcome.DIFFERENT


def _batches(items: Sequence[KeyValue]) -> Iterator[list[KeyValue]]:
    batch: list[KeyValue] = []
    size = 0
    for item in items:
        batch.append(item)
        size += len(item.value)
        if len(batch) == BATCH_KEYS or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
