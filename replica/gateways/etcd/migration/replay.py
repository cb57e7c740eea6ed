"""Writes a migration's staged keys with plain puts, for targets that cannot import revisions or versions."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import suppress
from typing import Final, Protocol

from replica.kv.operations import KeyValue
from replica.text.plurals import counted

from .model import MigrationError, Problems, Progress, Report
from .staging import Stage, batches

RENEW_S: Final = 0.5
"""Interval between keep-alives: the owners of the leases are not connected to the target yet."""

BATCH_KEYS: Final = 100
BATCH_BYTES: Final = 2 << 20


class Target(Protocol):
    """A store that is filled by puts."""

    how_to_empty: str
    warning: str
    """What the user must know about the revisions that the store assigns."""

    async def current_revision(self) -> int:
        """Return the revision at which to count and scan."""

    async def count(self, revision: int = 0) -> int:
        """Return the number of keys."""

    def scan(self, revision: int) -> AsyncIterator[KeyValue]:
        """Yield all keys, ascending."""

    async def accepts(self, item: KeyValue) -> bool:
        """Return True if the key is within the store's size limit. Writes nothing."""

    async def put(self, items: Sequence[KeyValue]) -> None:
        """Write keys with their leases."""

    async def grant(self, lease: int, ttl_s: int) -> None:
        """Create a lease under its id, unless an earlier attempt has."""

    async def renew(self, leases: Collection[int]) -> None:
        """Send one keep-alive for each lease."""


async def check(stage: Stage, target: Target) -> int:
    """Check that the target accepts every key; returns how many an earlier attempt wrote. Raises `MigrationError`."""
    done = await _mark_already_copied(stage, target)
    problems = Problems()
    accepted = 0
    for item in stage.by_key():
        # The limit is a setting of the server, which is probed with each key larger than all that passed.
        if (size := _size(item)) > accepted:
            if await target.accepts(item):
                accepted = size
            else:
                problems.add_key(item.key, f"has {size} bytes with its value")
    problems.raise_any("nothing was changed, because these exceed etcd's --max-request-bytes")
    return done


async def write(stage: Stage, target: Target, report: Report, progress: Progress) -> None:
    """Put the keys in the order of their last writes, after `check`, and verify them."""
    granted: list[int] = []
    renewing = asyncio.create_task(_keep_alive(target, granted))
    try:
        for lease, ttl_s in stage.leases.items():
            await target.grant(lease, ttl_s)
            granted.append(lease)
        done = report.resumed
        progress(done, report.keys)
        for batch in batches(stage.uncopied(), BATCH_KEYS, BATCH_BYTES):
            await target.put(batch)
            done += len(batch)
            progress(done, report.keys)
        report.revision = await target.current_revision()
        summary = "the target differs from the source; another client may have written to it"
        report.counted = await stage.compare(target.scan(report.revision), summary, revisions=False)
        await target.renew(granted)
    except MigrationError as error:
        raise MigrationError(
            f"{error}\nThe copy is unfinished. Run the same command again to resume. To give up, or if the source has "
            f"changed, {target.how_to_empty}"
        ) from None
    finally:
        renewing.cancel()
        await asyncio.wait([renewing])
    report.warnings.append(target.warning)


async def _mark_already_copied(stage: Stage, target: Target) -> int:
    """Mark and count the keys that the target has already. It must hold nothing that the source lacks."""
    revision = await target.current_revision()
    count = await target.count(revision)
    async for found in target.scan(revision):
        staged = stage.get(found.key)
        if staged is None or (staged.value, staged.lease) != (found.value, found.lease):
            raise MigrationError(
                f"nothing was changed, because the target is not empty: it has {counted(count, 'key')}, and "
                f"{found.key[:200]!r} is not from this source"
            )
        stage.mark_copied(found.key)
    return count


async def _keep_alive(target: Target, leases: Collection[int]) -> None:
    while True:
        await asyncio.sleep(RENEW_S)
        with suppress(MigrationError):  # a lease that expires fails a put or the verification
            await target.renew(leases)


def _size(item: KeyValue) -> int:
    return len(item.key) + len(item.value)
