"""Reads of many prefixes."""

import random

import pytest

from replica.client import Put, connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.storage.id_scan import read_groups, read_many
from tests.support.rounds import Meter


@pytest.mark.parametrize(("others", "requests_max", "records_max"), [(1, 2, 600), (20, 302, 1400)])
async def test_groups_are_scanned_only_where_they_lie_close_together(others, requests_max, records_max):
    async with connect_async("memory:") as store:
        meter, rng = Meter(), random.Random(1)
        db = AsyncMetadata(store).backend.db
        groups = {b"g/%03d/b" % at: [b"g/%03d/b%d" % (at, n) for n in range(at % 3)] for at in range(300)}
        keys = [key for own in groups.values() for key in own]
        keys += [b"g/%03d/a%d" % (at, n) for at in range(300) for n in range(others)]
        for begin in range(0, len(keys), 250):
            await store.transaction([], [Put(key, b"") for key in keys[begin : begin + 250]])
        revision, prefixes = await db.revision(), [*rng.sample(list(groups), 300), b"g/002/b"]
        meter.attach(store)
        with meter.measure() as cost:
            found = await read_groups(db, prefixes, revision)
        assert [[item.key for item in own] for own in found] == [groups[each] for each in prefixes]
        assert cost.requests <= requests_max
        assert cost.records <= records_max
        *_, nested = await read_groups(db, [*prefixes, b"g/002/b1"], revision)
        assert [item.key for item in nested] == [b"g/002/b1"]


@pytest.mark.parametrize(("step", "requests_max", "records_max"), [(1, 1, 200), (10, 201, 600)])
async def test_keys_are_scanned_only_where_they_lie_close_together(step, requests_max, records_max):
    async with connect_async("memory:") as store:
        meter, db = Meter(), AsyncMetadata(store).backend.db
        for begin in range(0, 2000, 250):
            await store.transaction([], [Put(b"o/%04d" % at, b"%d" % at) for at in range(begin, begin + 250) if at])
        await store.put(b"o/0000-longer", b"")
        revision, wanted = await db.revision(), range(199 * step, -1, -step)
        meter.attach(store)
        with meter.measure() as cost:
            found = await read_many(db, [b"o/%04d" % at for at in wanted], revision)
        assert [item and int(item.value) for item in found] == [at or None for at in wanted]
        assert cost.requests <= requests_max
        assert cost.records <= records_max
