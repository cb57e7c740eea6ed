"""The numbers of an index that a client keeps: never fewer than there are, and within their bound."""

import random

import pytest

import replica.metadata.query.index_cache
import replica.metadata.query.range_cache
from replica.client import KeyValue
from replica.client.errors import Unavailable
from replica.metadata.errors import StaleRevision
from replica.metadata.query.index_cache import CachedIndex, IndexCache


class World:
    """Entries of an index that come and go, some at each revision; what is read of them is counted."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.now = 0
        self.entries: list[tuple[int, int, int, int]] = []
        """Number, id, and when it came and went."""
        self.compacted = 0
        self.told = 0

    def go_on(self) -> None:
        self.now += 1
        for at in range(len(self.entries)):
            if self.entries[at][3] > self.now and self.draw.random() < 0.05:
                self.entries[at] = (*self.entries[at][:3], self.now)
        for _ in range(self.draw.randrange(3)):
            self.entries.append((self.draw.randrange(20), self.draw.randrange(30), self.now, 1 << 60))

    def at(self, revision: int, since: int = 0) -> list[tuple[int, int]]:
        return sorted((number, each) for number, each, begin, end in self.entries if since < begin <= revision < end)

    async def read(self, revision: int, since: int) -> list[tuple[int, int]]:
        if since < self.compacted:
            raise StaleRevision("gone")
        found = self.at(revision, since)
        self.told += len(found)
        return found

    async def pages(self, revision):
        found = self.at(revision)
        self.told += len(found)
        for begin in range(0, len(found), 4):
            yield [KeyValue(b"i/n%016x%016x" % each, b"", 1, 1, 1) for each in found[begin : begin + 4]]

    async def column(self, columns: IndexCache, name: str = "loss", revision: int = 0) -> CachedIndex | None:
        revision = revision or self.now
        return await columns.get(name, b"i/n", revision, self.read, lambda: self.pages(revision))


@pytest.mark.parametrize("seed", range(30))
async def test_a_column_names_all_objects_that_have_such_a_number(seed, monkeypatch):
    monkeypatch.setattr(replica.metadata.query.range_cache, "REVISIONS_PER_READ", 5)
    monkeypatch.setattr(replica.metadata.query.index_cache, "CHANGES_MIN", 20)
    world, columns = World(random.Random(seed)), IndexCache()
    world.go_on()
    known = 0
    for _ in range(60):
        for _ in range(world.draw.choice((0, 1, 3, 40))):
            world.go_on()
        if world.draw.random() < 0.1:
            world.compacted = world.now
        revision = world.now if world.draw.random() < 0.7 else world.draw.randint(max(1, world.compacted), world.now)
        column = await world.column(columns, revision=revision)
        await columns.wait_loaded()
        if column is None:
            continue
        known += 1
        low, high = sorted((world.draw.randrange(20), world.draw.randrange(20)))
        true = {each for number, each in world.at(revision) if low <= number <= high}
        ever = {each for number, each, *_ in world.entries if low <= number <= high}
        assert true <= set(column.within(low, high)) <= ever
    assert known > 20


async def test_a_column_is_read_beside_the_question_and_then_followed():
    world, columns = World(random.Random(1)), IndexCache()
    for _ in range(100):
        world.go_on()
    assert await world.column(columns) is None
    assert world.told == 0
    await columns.wait_loaded()
    assert world.told > 5
    world.told = 0
    column = await world.column(columns)
    assert column is not None
    world.go_on()
    assert await world.column(columns) is column
    assert world.told <= 2


async def test_what_could_not_be_read_is_read_when_it_is_asked_for_again():
    world, columns = World(random.Random(1)), IndexCache()
    world.go_on()

    async def fails():
        raise Unavailable("away")
        yield []

    assert await columns.get("loss", b"i/n", world.now, world.read, fails) is None
    await columns.wait_loaded()
    assert await world.column(columns) is None
    await columns.wait_loaded()
    assert await world.column(columns) is not None


async def test_columns_take_no_more_room_than_they_may(monkeypatch):
    monkeypatch.setattr(replica.metadata.query.index_cache, "NUMBERS_MAX", 40)
    world, columns = World(random.Random(1)), IndexCache()
    while len(world.at(world.now)) < 15:
        world.go_on()
    for name in "abcd":
        await world.column(columns, name)
        await columns.wait_loaded()
    assert await world.column(columns, "d") is not None
    assert await world.column(columns, "c") is not None
    assert await world.column(columns, "a") is None  # asked for longest ago
    await columns.wait_loaded()
    monkeypatch.setattr(replica.metadata.query.index_cache, "NUMBERS_MAX", 5)
    world.told = 0
    for _ in range(3):
        assert await world.column(columns, "large") is None
        await columns.wait_loaded()
    assert world.told <= len(world.at(world.now))
