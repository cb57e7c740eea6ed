"""Atomic publication of a run's outputs when they do not fit in one transaction.

An output is its object plus secondary keys: its name, edges and index entries. Readers reach an output only through its
object and ignore secondary keys that lead to none. So the secondary keys are *staged* first, in as many transactions as
needed, and one last transaction writes all the objects.

The run's staging key lists what is staged. Every step is conditional on that key, and a rollback rewrites it first, so
a publication either commits or is rolled back, never both. `AsyncMetadata.reap` rolls back for runs that died.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from replica.client import Put
from replica.client.errors import Conflict, NotCommitted
from synod.metadata.model.errors import AlreadyExists, WrongState
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import plain_name, trailing_id
from synod.metadata.storage.transaction import TransactionBuilder

BATCH_KEYS: Final = 120
"""Keys staged or rolled back in one transaction; each may need a condition as well."""

KEYS_MAX: Final = 8000
"""Staged keys of one run: their list must fit one value."""


class StagedOutputs(msgspec.Struct, frozen=True, array_like=True):
    """The value of a run's staging key."""

    ids: list[int]
    keys: list[bytes]


_stagings = msgspec.msgpack.Decoder(StagedOutputs)


async def stage(db: Database, run: int, ids: Sequence[int], puts: Sequence[Put]) -> int:
    """Write the secondary keys of outputs. Returns the revision of the staging key, for the commit to compare.

    Raises:
        AlreadyExists: a name or an external id is taken.
        Conflict: another process has rolled the staging back.
    """
    key = db.keys.staging(run)
    plan = encode(StagedOutputs(list(ids), [each.key for each in puts]))

    async def announce(txn: TransactionBuilder) -> None:
        await txn.require_absent(key, lambda _: interrupted(run))
        txn.put(key, plan)

    await db.transact("stage outputs", announce)
    item = await db.get_key(key)
    if item is None or item.value != plan or item.version != 1:
        raise interrupted(run)
    revision = item.mod_revision
    for at in range(0, len(puts), BATCH_KEYS):

        async def write(txn: TransactionBuilder, batch: Sequence[Put] = puts[at : at + BATCH_KEYS]) -> None:
            await expect_staging(db, txn, run, revision)
            for each in batch:
                if _is_claim(db, each.key):
                    await txn.require_absent(each.key, lambda taken: _taken(taken.key if taken else b""))
                elif each.key.startswith(db.keys.references):
                    condemnation = db.keys.condemnation(db.keys.file_group(each.key))
                    await txn.require_absent(condemnation, lambda _: WrongState("an output's files were removed"))
                txn.put(each.key, each.value)

        await db.transact("stage outputs", write)
    return revision


async def expect_staging(db: Database, txn: TransactionBuilder, run: int, revision: int) -> None:
    """Make a transaction depend on the staging that `stage` wrote. Raises `Conflict`."""
    key = db.keys.staging(run)
    if txn.reading and ((item := await txn.peek(key)) is None or item.mod_revision != revision):
        raise interrupted(run)
    txn.require_unchanged(key, revision)


async def roll_back(db: Database, run: int) -> None:
    """Remove whatever a run has staged and not published."""
    key = db.keys.staging(run)

    async def fence(txn: TransactionBuilder) -> bytes | None:
        item = await txn.get(key)
        if item is not None:
            txn.put(key, item.value)
        return None if item is None else item.value

    if await db.get_key(key) is None:
        return
    plan = await db.transact("roll back outputs", fence, reading=True)
    if plan is None:
        return
    staging = _stagings.decode(plan)
    for at in range(0, len(staging.keys), BATCH_KEYS):

        async def remove(txn: TransactionBuilder, batch: Sequence[bytes] = staging.keys[at : at + BATCH_KEYS]) -> None:
            await txn.prefetch(batch)
            for each in batch:
                item = await txn.get(each)
                # A name that the staging failed to claim belongs to another object.
                if item is not None and (not _is_claim(db, each) or int(item.value) in staging.ids):
                    txn.delete(each)

        await db.transact("roll back outputs", remove, reading=True)

    async def forget(txn: TransactionBuilder) -> None:
        if (item := await txn.get(key)) is not None and item.value == plan:
            txn.delete(key)

    await db.transact("roll back outputs", forget, reading=True)


async def roll_back_dead(db: Database) -> int:
    """Roll back the stagings of runs that hold no lease. Returns a revision that was the newest during the call."""
    revision = await db.revision()
    for run in await _read(db, revision):
        if await db.get_key(db.keys.run_markers(run)[1], revision) is None:
            await roll_back(db, run)
    return db.newest_revision


async def staged_ids(db: Database, revision: int) -> set[int]:
    """Return the ids of the outputs that are staged at a revision."""
    return {each for staging in (await _read(db, revision)).values() for each in staging.ids}


async def staged_keys(db: Database, revision: int) -> set[bytes]:
    """Return the keys that are, or may be, staged at a revision."""
    found: set[bytes] = set()
    for staging in (await _read(db, revision)).values():
        for key, item in zip(staging.keys, await db.fetch_all(staging.keys, revision), strict=True):
            if item is None or not _is_claim(db, key) or int(item.value) in staging.ids:
                found.add(key)
    return found


async def _read(db: Database, revision: int) -> dict[int, StagedOutputs]:
    pages = db.scan_prefix(db.keys.stagings, revision)
    return {trailing_id(item.key): _stagings.decode(item.value) async for page in pages for item in page}


def _is_claim(db: Database, key: bytes) -> bool:
    return key.startswith((db.keys.names, db.keys.externals))


def _taken(key: bytes) -> NotCommitted:
    name = plain_name(key)
    return AlreadyExists(
        f"the name or external id {name!r} of an output is taken" if name else "an output's name is taken"
    )


def interrupted(run: int) -> NotCommitted:
    """Return the error for a publication that has to start again."""
    return Conflict(f"the publication of the outputs of execution {run} was interrupted by another process")
