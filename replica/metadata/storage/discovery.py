"""Discovery of the metadata stores in a cluster. Nothing lists them, so this takes a scan of the keys."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from replica.client import AsyncStore, Range
from replica.client.errors import PermissionDenied, Unsupported
from replica.client.ranges import PAGE_KEYS_MAX, successor
from replica.kv.operations import Ranged
from replica.metadata.errors import InvalidValue
from replica.metadata.storage.keys import PREFIX_BYTES_MAX, Keys
from replica.metadata.storage.reads import read_keys

_LAYOUT: Final = b"layout"
_COMPANIONS: Final = (b"summarised", b"types")
"""Every store that holds anything has one of these keys too. They sort after its layout."""


class PrefixDetector:
    """Finds the key prefixes of metadata stores among ascending keys."""

    def __init__(self) -> None:
        self._candidates: set[bytes] = set()
        self._prefixes: set[str] = set()

    @property
    def prefixes(self) -> list[str]:
        """The prefixes found so far, sorted."""
        return sorted(self._prefixes)

    def add(self, key: bytes, value: bytes | None = None) -> None:
        """Examine the next key. Without values, an application's keys of the same names pass for a store."""
        if key.endswith(_LAYOUT) and len(key) <= PREFIX_BYTES_MAX + len(_LAYOUT) and (value is None or value.isdigit()):
            self._candidates.add(key.removesuffix(_LAYOUT))
        elif key.endswith(_COMPANIONS):
            for prefix in self._candidates.intersection(map(key.removesuffix, _COMPANIONS)):
                with suppress(UnicodeDecodeError, InvalidValue):
                    self._prefixes.add(Keys(prefix.decode()).prefix.decode())


async def find_prefixes(store: AsyncStore) -> list[str]:
    """Return the key prefixes of the metadata stores that the client may read, sorted."""
    detector, intervals = PrefixDetector(), [(b"", b"")]
    with suppress(Unsupported):
        intervals = (await store.auth.whoami()).rights.readable.intervals
    for first, last in intervals:
        start = first
        with suppress(Unsupported, PermissionDenied):  # no total order; replicas of 0.3.0 do not report rights
            while True:
                page = await store.read(Range(start, last, PAGE_KEYS_MAX, keys_only=True))
                assert isinstance(page, Ranged)
                for item in page.items:
                    detector.add(item.key)
                if not (page.more and page.items):
                    break
                start = successor(page.items[-1].key)
    layouts = await read_keys(store.read, [Keys(prefix).layout for prefix in detector.prefixes], 0)
    found = zip(detector.prefixes, layouts, strict=True)
    return [prefix for prefix, got in found if got.item is not None and got.item.value.isdigit()]
