"""The cache of numeric indexes never lacks an entry, and stays within its size limit."""

import random

import pytest

import synod.metadata.query.index_cache
import synod.metadata.query.range_cache
from replica.client import KeyValue
from replica.client.errors import Unavailable
from synod.metadata.model.errors import StaleRevision
from synod.metadata.query.index_cache import CachedIndex, IndexCache
from tests.support.sweeps import sweep


class FakeIndex:
    """A fake index whose entries are added and removed at each revision. It counts the entries that are read."""

    def __init__(self, draw: random.Random) -> None:
        self.draw = draw
        self.now = 0
        self.entries: list[tuple[int, int, int, int]] = []
        """Number, id, and the revisions of its creation and deletion."""
        self.compacted = 0
        self.entries_read = 0

    def step(self) -> None:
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
        self.entries_read += len(found)
        return found

    async def pages(self, revision):
        found = self.at(revision)
        self.entries_read += len(found)
        for begin in range(0, len(found), 4):
            yield [KeyValue(b"i/n%016x%016x" % each, b"", 1, 1, 1) for each in found[begin : begin + 4]]

    async def cached(self, cache: IndexCache, name: str = "loss", revision: int = 0) -> CachedIndex | None:
        revision = revision or self.now
        return await cache.get(name, b"i/n", revision, self.read, lambda: self.pages(revision))


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(sweep(30)))
async def test_a_cached_index_returns_every_object_in_a_range(seed, monkeypatch):
    monkeypatch.setattr(synod.metadata.query.range_cache, "REVISIONS_PER_READ", 5)
    monkeypatch.setattr(synod.metadata.query.index_cache, "CHANGES_MIN", 20)
    source, cache = FakeIndex(random.Random(seed)), IndexCache()
    source.step()
    known = 0
    for _ in range(60):
        for _ in range(source.draw.choice((0, 1, 3, 40))):
            source.step()
        if source.draw.random() < 0.1:
            source.compacted = source.now
        revision = (
            source.now if source.draw.random() < 0.7 else source.draw.randint(max(1, source.compacted), source.now)
        )
        cached = await source.cached(cache, revision=revision)
        await cache.wait_loaded()
        if cached is None:
            continue
        known += 1
        low, high = sorted((source.draw.randrange(20), source.draw.randrange(20)))
        true = {each for number, each in source.at(revision) if low <= number <= high}
        ever = {each for number, each, *_ in source.entries if low <= number <= high}
        assert true <= set(cached.within(low, high)) <= ever
    assert known > 20


async def test_an_index_is_loaded_in_the_background_and_then_updated_incrementally():
    source, cache = FakeIndex(random.Random(1)), IndexCache()
    for _ in range(100):
        source.step()
    assert await source.cached(cache) is None
    assert source.entries_read == 0
    await cache.wait_loaded()
    assert source.entries_read > 5
    source.entries_read = 0
    cached = await source.cached(cache)
    assert cached is not None
    source.step()
    assert await source.cached(cache) is cached
    assert source.entries_read <= 2


async def test_a_failed_load_is_retried_by_the_next_query():
    source, cache = FakeIndex(random.Random(1)), IndexCache()
    source.step()

    async def fails():
        raise Unavailable("away")
        yield []

    assert await cache.get("loss", b"i/n", source.now, source.read, fails) is None
    await cache.wait_loaded()
    assert await source.cached(cache) is None
    await cache.wait_loaded()
    assert await source.cached(cache) is not None


async def test_the_cache_evicts_indexes_beyond_its_limit(monkeypatch):
    monkeypatch.setattr(synod.metadata.query.index_cache, "NUMBERS_MAX", 40)
    source, cache = FakeIndex(random.Random(1)), IndexCache()
    while len(source.at(source.now)) < 15:
        source.step()
    for name in "abcd":
        await source.cached(cache, name)
        await cache.wait_loaded()
    assert await source.cached(cache, "d") is not None
    assert await source.cached(cache, "c") is not None
    assert await source.cached(cache, "a") is None  # least recently used
    await cache.wait_loaded()
    monkeypatch.setattr(synod.metadata.query.index_cache, "NUMBERS_MAX", 5)
    source.entries_read = 0
    for _ in range(3):
        assert await source.cached(cache, "large") is None
        await cache.wait_loaded()
    assert source.entries_read <= len(source.at(source.now))
