"""The copy of its beginning that a fork gets when its source is deleted.

The copy lies in the fork's archive, apart from its own metrics, so its summaries and its rank among runs stay as they
are. It is written before the deletion, and is read only once the source is gone. So an unfinished copy is never seen.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from replica.kv.operations import prefix_end
from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import Entry, PointArchive
from synod.metadata.model import Point
from synod.metadata.storage.archive_keys import shared_block
from synod.metadata.storage.keys import ArchiveSection
from synod.metadata.storage.transaction import TransactionBuilder


async def read_beginning(backend: Backend, fork: int, revision: int) -> PointArchive:
    """Return a fork's copy; an empty one if it has none."""
    items = await backend.db.read_prefix(backend.keys.archive(fork, ArchiveSection.SHARED), revision)
    return PointArchive(item.value for item in items)


def add_points(beginning: PointArchive, name: str, points: Iterable[Point]) -> None:
    """Add points to a copy. They belong to none of the fork's attempts."""
    beginning.add(name, (Entry(point, "") for point in points))


async def write_beginning(backend: Backend, fork: int, beginning: PointArchive, *, source: int | None = None) -> None:
    """Replace a fork's copy, on condition that its ``source`` still exists. Raises `NotFound`."""
    prefix, blocks = backend.keys.archive(fork, ArchiveSection.SHARED), beginning.to_blocks()

    async def build(number: int, txn: TransactionBuilder) -> None:
        for run in filter(None, (fork, source)):
            await txn.require_object(backend.keys, run)
        txn.put(backend.keys.archive(fork, shared_block(number)), blocks[number])
        if number == len(blocks) - 1:  # the rest of a longer copy, from before the source was restored
            txn.delete_range(backend.keys.archive(fork, shared_block(len(blocks))), prefix_end(prefix))

    for number in range(len(blocks)):
        await backend.db.transact(None, partial(build, number))
