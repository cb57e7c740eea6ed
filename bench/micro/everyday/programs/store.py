"""Keys through Synod's library."""

from __future__ import annotations

from itertools import islice

from synod import connect

Pairs = dict[str, str]


def put_each(pairs: Pairs) -> None:
    with connect() as store:
        for key, value in pairs.items():
            store.put(key, value)


def put_many(pairs: Pairs) -> None:
    with connect() as store:
        store.put_many(list(pairs.items()))


def get_each(pairs: Pairs) -> dict[str, bytes]:
    with connect() as store:
        return {key: item.value for key in pairs if (item := store.get(key))}


def read_range(prefix: str) -> dict[str, bytes]:
    with connect() as store:
        return {item.key.decode(): item.value for item in store.range(prefix)}


def watch(prefix: str, first_revision: int, size: int) -> dict[str, bytes]:
    with connect() as store, store.watch(prefix, revision=first_revision) as batches:
        events = (event for batch in batches for event in batch.events)
        return {event.key.decode(): event.value for event in islice(events, size)}


def lock_repeatedly(size: int) -> int:
    """Return the number of distinct fencing tokens."""
    tokens = set()
    with connect() as store:
        for _ in range(size):
            with store.lock("everyday") as lock:
                tokens.add(lock.token)
    return len(tokens)
