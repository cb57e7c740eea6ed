"""Atomic publication of more outputs than one transaction holds.

An output is its object plus secondary keys: its name, edges and index entries. Readers reach an output only through its
object and ignore secondary keys that lead to none. So the secondary keys are *staged* first, in as many transactions as
needed, and one last transaction writes all the objects.

The run's staging key lists what is staged. Every step compares that key, and a rollback rewrites it first, so a
publication either commits or is rolled back, never both. `AsyncMetadata.reap` rolls back for runs that died.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from replica.client import Get, Put
from replica.client.errors import Conflict, NotCommitted
from replica.metadata.errors import AlreadyExists
from replica.metadata.storage.database import Core, encode
from replica.metadata.storage.keys import trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

BATCH_KEYS: Final = 120
"""Keys staged or rolled back in one transaction; each may need a condition as well."""

KEYS_MAX: Final = 8000
"""Staged keys of one run: their list must fit one value."""


class StagedOutputs(msgspec.Struct, frozen=True, array_like=True):
    """The value of a run's staging key."""

    ids: list[int]
    keys: list[bytes]


_stagings = msgspec.msgpack.Decoder(StagedOutputs)


async def stage(metadata: Core, run: int, ids: Sequence[int], puts: Sequence[Put]) -> int:
    """Write the secondary keys of outputs. Returns the revision of the staging key, for the commit to compare.

    Raises:
        AlreadyExists: a name or an external id is taken.
        Conflict: another process has rolled the staging back.
    """
    key = metadata.keys.staging(run)
    plan = encode(StagedOutputs(list(ids), [each.key for each in puts]))

    async def announce(unit: TransactionBuilder) -> None:
        await unit.absent(key, lambda _: interrupted(run))
        unit.put(key, plan)

    await metadata.carry_out("stage outputs", announce)
    item = (await metadata.fetch(Get(key))).item
    if item is None or item.value != plan or item.version != 1:
        raise interrupted(run)
    revision = item.mod_revision
    for at in range(0, len(puts), BATCH_KEYS):

        async def write(unit: TransactionBuilder, batch: Sequence[Put] = puts[at : at + BATCH_KEYS]) -> None:
            await expect_staging(metadata, unit, run, revision)
            for each in batch:
                if _is_claim(metadata, each.key):
                    await unit.absent(each.key, lambda taken: _taken(taken.key if taken else b""))
                unit.put(each.key, each.value)

        await metadata.carry_out("stage outputs", write)
    return revision


async def expect_staging(metadata: Core, unit: TransactionBuilder, run: int, revision: int) -> None:
    """Make a transaction depend on the staging that `stage` wrote. Raises `Conflict`."""
    key = metadata.keys.staging(run)
    if unit.reading and ((item := await unit.look(key)) is None or item.mod_revision != revision):
        raise interrupted(run)
    unit.unchanged(key, revision)


async def roll_back(metadata: Core, run: int) -> None:
    """Remove whatever a run has staged and not published."""
    key = metadata.keys.staging(run)

    async def fence(unit: TransactionBuilder) -> bytes | None:
        item = await unit.get(key)
        if item is not None:
            unit.put(key, item.value)
        return None if item is None else item.value

    if (await metadata.fetch(Get(key))).item is None:
        return
    plan = await metadata.carry_out("roll back outputs", fence, reading=True)
    if plan is None:
        return
    staging = _stagings.decode(plan)
    for at in range(0, len(staging.keys), BATCH_KEYS):

        async def remove(unit: TransactionBuilder, batch: Sequence[bytes] = staging.keys[at : at + BATCH_KEYS]) -> None:
            await unit.look_ahead(batch)
            for each in batch:
                item = await unit.get(each)
                # A name that the staging failed to claim belongs to another object.
                if item is not None and (not _is_claim(metadata, each) or int(item.value) in staging.ids):
                    unit.delete(each)

        await metadata.carry_out("roll back outputs", remove, reading=True)

    async def forget(unit: TransactionBuilder) -> None:
        if (item := await unit.get(key)) is not None and item.value == plan:
            unit.delete(key)

    await metadata.carry_out("roll back outputs", forget, reading=True)


async def roll_back_dead(metadata: Core) -> None:
    """Roll back the stagings of runs that hold no lease."""
    revision = await metadata.revision()
    for run in await _read(metadata, revision):
        if (await metadata.fetch(Get(metadata.keys.run(run)[1], revision))).item is None:
            await roll_back(metadata, run)


async def staged_ids(metadata: Core, revision: int) -> set[int]:
    """The ids of outputs that are staged at a revision."""
    return {each for staging in (await _read(metadata, revision)).values() for each in staging.ids}


async def staged_keys(metadata: Core, revision: int) -> set[bytes]:
    """The keys that are, or may be, staged at a revision."""
    found: set[bytes] = set()
    for staging in (await _read(metadata, revision)).values():
        for key, item in zip(staging.keys, await metadata.fetch_all(staging.keys, revision), strict=True):
            if item is None or not _is_claim(metadata, key) or int(item.value) in staging.ids:
                found.add(key)
    return found


async def _read(metadata: Core, revision: int) -> dict[int, StagedOutputs]:
    pages = metadata.scan_prefix(metadata.keys.stagings, revision)
    return {trailing_id(item.key): _stagings.decode(item.value) async for page in pages for item in page}


def _is_claim(metadata: Core, key: bytes) -> bool:
    return key.startswith((metadata.keys.names, metadata.keys.externals))


def _taken(key: bytes) -> NotCommitted:
    name = key.partition(b"/=")[2].decode(errors="replace")
    return AlreadyExists(
        f"the name or external id {name!r} of an output is taken" if name else "an output's name is taken"
    )


def interrupted(run: int) -> NotCommitted:
    """The error for a publication that has to start again."""
    return Conflict(f"the publication of the outputs of execution {run} was interrupted by another process")
