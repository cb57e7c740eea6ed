"""The newest objects of a type, known without reading all of them again."""

import random

import pytest

import replica.metadata.query.creation_order
import replica.metadata.query.range_cache
from replica.metadata.errors import StaleRevision
from replica.metadata.query.creation_order import CreationOrder


class World:
    """Objects that come, change and go, one at each revision; what is read of them is counted."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.now = 0
        self.lives: dict[int, tuple[int, list[int], int]] = {}
        """By id: when it came to be, when it was changed, when it went (or far in the future)."""
        self.compacted = 0
        self.told = 0

    def go_on(self) -> None:
        self.now += 1
        there = [each for each, (_, _, end) in self.lives.items() if end > self.now]
        kind = self.draw.random()
        if kind < 0.5 or not there:
            self.lives[self.draw.randrange(1 << 40)] = (self.now, [self.now], 1 << 60)
        elif kind < 0.8:
            self.lives[self.draw.choice(there)][1].append(self.now)
        else:
            gone = self.draw.choice(there)
            self.lives[gone] = (*self.lives[gone][:2], self.now)

    def at(self, revision: int, since: int = 0) -> list[tuple[int, int]]:
        return [
            (begin, each)
            for each, (begin, changes, end) in self.lives.items()
            if begin <= revision < end and any(since < change <= revision for change in changes)
        ]

    async def read(self, revision: int, since: int) -> list[tuple[int, int]]:
        if (since or revision) < self.compacted:
            raise StaleRevision("gone")
        found = self.at(revision, since)
        self.told += len(found)
        return found


@pytest.mark.parametrize("seed", range(30))
async def test_the_first_are_those_that_a_look_at_everything_finds(seed, monkeypatch):
    monkeypatch.setattr(replica.metadata.query.range_cache, "REVISIONS_PER_READ", 5)
    monkeypatch.setattr(replica.metadata.query.range_cache, "REVISIONS_MAX", 4)
    draw = random.Random(seed)
    world, known = World(draw), CreationOrder()
    answered = 0
    for _ in range(60):
        for _ in range(draw.choice((0, 1, 3, 40))):
            world.go_on()
        if draw.random() < 0.1:
            world.compacted = world.now
        revision = world.now if draw.random() < 0.7 else draw.randint(world.compacted, world.now)
        if revision == 0 or not await known.advance(revision, world.read):
            continue
        answered += 1
        there = set(world.at(revision))
        descending, most = draw.random() < 0.5, draw.randint(1, 6)
        places = sorted((-begin, each) if descending else (begin, each) for begin, each in there)
        begin = draw.choice(places)[0] if places and draw.random() < 0.5 else None
        # What went since is told as well: whoever asks reads the objects, and finds that it is not there.
        first = known.first(revision, begin, 1 << 20, descending=descending)
        assert [each for each in first if (abs(each[0]), each[1]) in there] == [
            each for each in places if begin is None or each[0] >= begin
        ]
        assert known.first(revision, begin, most, descending=descending) == first[:most]
        among = {each for _, each in first if draw.random() < 0.3}
        expected = [each for each in first if each[1] in among][:most]
        assert known.first(revision, begin, most, descending=descending, among=among) == expected
    assert answered > 30


async def test_what_is_known_is_not_read_again():
    world, known = World(random.Random(1)), CreationOrder()
    for _ in range(1000):
        world.go_on()
    assert await known.advance(world.now, world.read)
    assert world.told > 300
    world.told = 0
    world.go_on()
    assert await known.advance(world.now, world.read)
    assert await known.advance(world.now - 1, world.read)
    assert world.told <= 1


async def test_of_very_many_objects_nothing_is_kept(monkeypatch):
    monkeypatch.setattr(replica.metadata.query.creation_order, "OBJECTS_MAX", 10)
    world, known = World(random.Random(1)), CreationOrder()
    for _ in range(100):
        world.go_on()
    assert not await known.advance(world.now, world.read)
    world.told = 0
    assert not await known.advance(world.now, world.read)
    assert world.told == 0
