"""The cache of a type's creation order, which avoids rereading all objects."""

import random

import pytest

import synod.metadata.query.creation_order
import synod.metadata.query.range_cache
from synod.metadata.model.errors import StaleRevision
from synod.metadata.query.creation_order import CreationOrder
from tests.support.sweeps import sweep


class FakeType:
    """A fake type in which each revision creates, changes or deletes an object. It counts the keys that are read."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.now = 0
        self.lives: dict[int, tuple[int, list[int], int]] = {}
        """By id: the revisions of its creation, last change and deletion (far in the future if none)."""
        self.compacted = 0
        self.keys_read = 0

    def step(self) -> None:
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
        self.keys_read += len(found)
        return found


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(sweep(30)))
async def test_the_first_objects_match_those_of_a_full_scan(seed, monkeypatch):
    monkeypatch.setattr(synod.metadata.query.range_cache, "REVISIONS_PER_READ", 5)
    monkeypatch.setattr(synod.metadata.query.range_cache, "REVISIONS_MAX", 4)
    draw = random.Random(seed)
    source, known = FakeType(draw), CreationOrder()
    answered = 0
    for _ in range(60):
        for _ in range(draw.choice((0, 1, 3, 40))):
            source.step()
        if draw.random() < 0.1:
            source.compacted = source.now
        revision = source.now if draw.random() < 0.7 else draw.randint(source.compacted, source.now)
        if revision == 0 or not await known.advance(revision, source.read):
            continue
        answered += 1
        there = set(source.at(revision))
        descending, most = draw.random() < 0.5, draw.randint(1, 6)
        places = sorted((-begin, each) if descending else (begin, each) for begin, each in there)
        begin = draw.choice(places)[0] if places and draw.random() < 0.5 else None
        # Deleted objects may still be listed; the caller reads the objects and skips them.
        first = known.first(revision, begin, 1 << 20, descending=descending)
        assert [each for each in first if (abs(each[0]), each[1]) in there] == [
            each for each in places if begin is None or each[0] >= begin
        ]
        assert known.first(revision, begin, most, descending=descending) == first[:most]
        among = {each for _, each in first if draw.random() < 0.3}
        expected = [each for each in first if each[1] in among][:most]
        assert known.first(revision, begin, most, descending=descending, among=among) == expected
    assert answered > 30


async def test_cached_objects_are_not_read_again():
    source, known = FakeType(random.Random(1)), CreationOrder()
    for _ in range(1000):
        source.step()
    assert await known.advance(source.now, source.read)
    assert source.keys_read > 300
    source.keys_read = 0
    source.step()
    assert await known.advance(source.now, source.read)
    assert await known.advance(source.now - 1, source.read)
    assert source.keys_read <= 1


async def test_a_very_large_type_is_not_cached(monkeypatch):
    monkeypatch.setattr(synod.metadata.query.creation_order, "OBJECTS_MAX", 10)
    source, known = FakeType(random.Random(1)), CreationOrder()
    for _ in range(100):
        source.step()
    assert not await known.advance(source.now, source.read)
    source.keys_read = 0
    assert not await known.advance(source.now, source.read)
    assert source.keys_read == 0
