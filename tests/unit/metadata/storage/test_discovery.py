"""Finding the metadata stores of a cluster, and what it costs."""

import asyncio

import pytest

from replica.access.teams import protected_keys
from replica.client import AsyncStore, connect
from synod.metadata import Metadata
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.storage.file_paths import hash_path
from synod.metadata.storage.keys import Keys, hexadecimal
from synod.metadata.storage.trace_keys import TraceKeys
from tests.unit.metadata.transfer.backup.conftest import root

__all__ = ["root"]


@pytest.fixture
def store():
    with connect("memory:") as store:
        yield store


def put_all(store, keys):
    async def put(inner):
        await asyncio.gather(*(inner.put(key, b"") for key in keys))

    store.call(put)


def fill(store, prefix, count):
    """Give a store this many keys in each of its families."""
    Metadata(store, prefix=prefix).define_type("Data")
    keys, written = Keys(prefix), []
    for number in range(count):
        run, digits = 1 << 40 | number, hash_path(str(number))
        name = digits.decode()
        by_family = {
            keys.family(key): key
            for key in (
                *(make(name) for make in (keys.external, keys.alias, keys.asset_name, keys.spool, keys.view)),
                *keys.file_records_of(digits),
                keys.condemnation(digits),
                keys.retirements + digits + digits,
                keys.name(1, name),
                keys.type("artifact", name),
                keys.index_entry(1, name, number, run),
                keys.value_entry(name, number, run),
                TraceKeys(keys).id(f"tr-{name}"),
                TraceKeys(keys).links(name),
            )
        }
        families = {each for each in vars(keys).values() if each.endswith(b"/")} - {keys.prefix}
        written += [by_family.get(family, family + hexadecimal(run)) for family in families]
        written += [keys.alias_stamp(name), f"{protected_keys(prefix)}c/{name}"]
    put_all(store, written)


def count_reads(store, monkeypatch):
    """Return the stores, and the numbers of requests and of listed keys that finding them takes."""
    sizes, original = [], AsyncStore.read

    async def read(self, operation, **options):
        result = await original(self, operation, **options)
        sizes.append(len(getattr(result, "items", ())))
        return result

    with monkeypatch.context() as patch:
        patch.setattr(AsyncStore, "read", read)
        return store.call(find_prefixes), len(sizes), sum(sizes)


@pytest.mark.heavy
def test_the_cost_does_not_grow_with_a_store(store, monkeypatch):
    fill(store, "md/", 60)
    prefixes, requests, listed = small = count_reads(store, monkeypatch)
    assert prefixes == ["md/"]
    assert requests < 70
    assert listed < 600
    fill(store, "md/", 300)
    assert count_reads(store, monkeypatch) == small


def test_stores_are_found_inside_and_beside_large_ones(store):
    large = ["md/", "md/a/", "md", "x" * 40]
    small = ["md/nested/", "md/f/", "md/f/abc/", "md/e/2024/", "md/a/01/", "md/F/", "md/x/y/", "md/B/0001/", "md/é"]
    for prefix in large:
        fill(store, prefix, 20)
    for prefix in small:
        Metadata(store, prefix=prefix).define_type("Data")
    assert store.call(find_prefixes) == sorted(large + small)


def test_keys_that_only_look_like_a_stores_are_not_skipped(store, monkeypatch):
    put_all(store, [b"app/layout", *(b"app/f/" + hexadecimal(number) for number in range(2000))])
    store.put("app/f/0000x/layout", "1")  # as the first release wrote it
    store.put("app/f/0000x/types", "1")
    prefixes, requests, _ = count_reads(store, monkeypatch)
    assert prefixes == ["app/f/0000x/"]
    assert requests < 15
