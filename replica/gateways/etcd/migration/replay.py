"""Writes a staged source into a running etcd by plain puts. etcd's API cannot set revisions or versions."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from replica.kv.operations import KeyValue

from .etcd import Etcd
from .model import MigrationError, Problems, Progress, Report
from .staging import Stage

RENEW_S: Final = 0.5
"""Interval between keep-alives: the owners of the leases are not connected to the target yet."""

RESTART_CLIENTS: Final = (
    "etcd has given the keys new revisions: restart every client, or its watches miss events and its conditions fail. "
    "To keep revisions, use `etcdctl snapshot save` on Synod and `etcdutl snapshot restore` instead"
)

UNFINISHED: Final = (
    "Run the same command again to resume. To give up, or if the source has changed, empty that etcd with "
    "`etcdctl del --prefix ''`"
)


async def check(stage: Stage, target: Etcd) -> int:
    """Check that the target accepts every key; returns how many an earlier attempt wrote. Raises `MigrationError`."""
    done = await _written_before(stage, target)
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


async def write(stage: Stage, target: Etcd, report: Report, progress: Progress) -> None:
    """Put the keys in the order of their last writes, after `check`, and verify them."""
    granted: list[int] = []
    renewing = asyncio.create_task(_keep_alive(target, granted))
    try:
        for lease, ttl_s in stage.leases.items():
            await target.grant(lease, ttl_s)
            granted.append(lease)
        progress(report.resumed, report.keys)
        for done, item in enumerate(stage.uncopied(), report.resumed + 1):
            await target.put(item)
            progress(done, report.keys)
        report.revision = await target.current_revision()
        summary = "etcd differs from the source; another client may have written to it"
        report.counted = await stage.compare(target.scan(report.revision), summary, revisions=False)
        await target.renew(granted)
    except MigrationError as error:
        raise MigrationError(f"{error}\nThe copy is unfinished. {UNFINISHED}") from None
    finally:
        renewing.cancel()
        await asyncio.wait([renewing])
    report.warnings.append(RESTART_CLIENTS)


async def _written_before(stage: Stage, target: Etcd) -> int:
    """Mark and count the keys that the target has already. It must hold nothing that the source lacks."""
    revision = await target.current_revision()
    count = await target.count(revision)
    async for found in target.scan(revision):
        staged = stage.get(found.key)
        if staged is None or (staged.value, staged.lease) != (found.value, found.lease):
            raise MigrationError(
                f"nothing was changed, because the target is not empty: it has {count} keys, and "
                f"{found.key[:200]!r} is not from this source"
            )
        stage.mark_copied(found.key)
    return count


async def _keep_alive(target: Etcd, leases: Collection[int]) -> None:
    while True:
        await asyncio.sleep(RENEW_S)
        with suppress(MigrationError):  # a lease that expires fails a put or the verification
            await target.renew(leases)


def _size(item: KeyValue) -> int:
    return len(item.key) + len(item.value)
