"""What a committed transaction has proved about the keys that it read, so that a later one need not read them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from replica.client import Compare, Delete, KeyValue, Put, Unchanged
from replica.kv.operations import Add, DeleteRange, Transaction, prefix_end


class KnownReads(NamedTuple):
    """Keys and prefixes exactly as they were at a revision. An attempt that starts from them is a stale one."""

    revision: int
    keys: Mapping[bytes, KeyValue | None]
    prefixes: Mapping[bytes, Sequence[KeyValue]]

    def assuming_absent(self, keys: Iterable[bytes]) -> KnownReads:
        """Also take the unknown ones of some keys to be absent. That is safe, as a stale attempt compares its reads."""
        return self._replace(keys={**dict.fromkeys(keys), **self.keys})

    def after(self, committed: Transaction, revision: int) -> KnownReads:
        """Return those that a transaction has compared, as of the revision of its commit."""
        conditions = set(committed.conditions)
        writes = {each.key: each for each in committed.then if isinstance(each, Put | Delete | Add)}
        if any(isinstance(each, DeleteRange) for each in committed.then):
            return KnownReads(revision, {}, {})
        keys: dict[bytes, KeyValue | None] = {}
        for key, item in self.keys.items():
            if Compare(key, "mod", "=", item.mod_revision if item else 0) in conditions:
                if (write := writes.get(key)) is None:
                    keys[key] = item
                elif isinstance(write, Put):
                    created, version = (item.create_revision, item.version) if item else (revision, 0)
                    keys[key] = KeyValue(key, write.value, created, revision, version + 1, write.lease)
        prefixes = {
            prefix: items
            for prefix, items in self.prefixes.items()
            if Unchanged(prefix, prefix_end(prefix), self.revision) in conditions
            and not any(key.startswith(prefix) for key in writes)
        }
        return KnownReads(revision, keys, prefixes)
