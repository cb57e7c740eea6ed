"""Builds a new per-object state from the keys of a backup."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from replica.kv.features import BASE_KEY_BYTES_MAX
from replica.kv.operations import KeyValue
from replica.kv.restore import CHUNK_BYTES
from replica.kv.store import Store

from .machine import KEYS, NAMES
from .record import KeyRecord, encode_record


def restore_objects(store: Store, items: Iterable[KeyValue], object_of: Callable[[bytes], str]) -> None:
    """Fill an empty store with the items. Each key continues from its own revision."""
    size = 0
    for item in items:
        store.put(KEYS, item.key, encode_record(KeyRecord(item, item.mod_revision)))
        if len(item.key) > BASE_KEY_BYTES_MAX:
            store.put(NAMES, object_of(item.key).encode(), item.key)
        size += len(item.key) + len(item.value)
        if size >= CHUNK_BYTES:
            store.commit()
            size = 0
    store.commit()
