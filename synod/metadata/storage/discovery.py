"""Discovery of the metadata stores in a cluster.

Nothing lists them, so this is a skip scan. It reads a few keys of each family of a store, whatever its size, and all
keys outside the stores. A nested store is found unless its prefix begins like the outer one's ids, names or hashes,
as ``md/f/0000``, ``md/x/=`` and ``md/F/a`` do. The outer store would take such keys for its own. `gc --all` leaves such
a store's files alone, and a complete backup still finds it, in its copy of the keys.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from replica.access.teams import protected_keys
from replica.client import AsyncStore, Range
from replica.client.errors import PermissionDenied, Unsupported
from replica.client.ranges import PAGE_KEYS_MAX, successor
from replica.kv.operations import Ranged, prefix_end
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.keys import PREFIX_BYTES_MAX, Keys
from synod.metadata.storage.reads import read_keys

_LAYOUT: Final = b"layout"
_COMPANIONS: Final = (b"summarised", b"types")
"""Every store that holds anything has one of these keys too. They sort after its layout."""

MARKER_SUFFIXES: Final = (_LAYOUT, *_COMPANIONS)
"""`PrefixDetector` ignores keys with other endings."""

_PAGE_KEYS_MIN: Final = 8

_GENERATED: Final = re.compile(
    rb"""
      (?:[ACHKMNPRVYa-gk-mo-ruvyz]|T/t)/0[0-9a-f]{3}(?=[0-9a-f]{12})  # an id or a revision
    | [ijn]/0[0-9a-f]{3}/                                             # the number of a type
    | (?:[swx]/|h/@?|t/[ace]|D/v/)[=\#]                               # a name
    | (?:[FG]|D/[cru]|T/[il])/(?P<digit>[0-9a-f])(?=[0-9a-f]{31})     # a hash
    | T/[il]/.                                                        # any other id of a trace
    """,
    re.VERBOSE | re.DOTALL,
)
"""After a store's prefix: a family of `Keys`, and the start that its keys share."""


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


class _SkipScan:
    """Lists keys, and jumps over those that a metadata store has generated."""

    def __init__(self, store: AsyncStore) -> None:
        self._store = store
        self._has_layout: dict[bytes, bool] = {}

    async def keys(self, first: bytes, last: bytes) -> AsyncIterator[bytes]:
        """Yield keys of an interval, ascending."""
        limit = _PAGE_KEYS_MIN
        while not last or first < last:
            page = await self._store.read(Range(first, last, limit, keys_only=True))
            assert isinstance(page, Ranged)
            for item in page.items:
                yield item.key
            if not (page.more and page.items):
                return
            reached = page.items[-1].key
            if end := await self._end_of_generated(reached):
                first, limit = end, _PAGE_KEYS_MIN
            else:
                first, limit = successor(reached), min(4 * limit, PAGE_KEYS_MAX)

    async def _end_of_generated(self, key: bytes) -> bytes | None:
        """If a key is one of a store's many, return the end of those that begin like it."""
        if key.startswith(protected := protected_keys("").encode()):
            return prefix_end(protected)
        for length in range(1, PREFIX_BYTES_MAX + 1):
            match = _GENERATED.match(key, length)
            if match and await self.has_layout(key[:length]):
                if match["digit"]:
                    return key[: match.start("digit")] + prefix_end(b"9" if match["digit"].isdigit() else b"f")
                return prefix_end(key[: match.end()])
        return None

    async def has_layout(self, prefix: bytes) -> bool:
        """Return True if the client can read the number of a layout under a prefix."""
        if prefix not in self._has_layout:
            self._has_layout[prefix] = False
            with suppress(PermissionDenied):
                (got,) = await read_keys(self._store.read, [prefix + _LAYOUT], 0)
                self._has_layout[prefix] = got.item is not None and got.item.value.isdigit()
        return self._has_layout[prefix]


async def find_prefixes(store: AsyncStore, *, within: bytes = b"") -> list[str]:
    """Return the sorted key prefixes of the metadata stores that the client may read, or of those ``within`` one."""
    detector, scan = PrefixDetector(), _SkipScan(store)
    intervals = [(within, prefix_end(within))] if within else (await store.auth.whoami()).rights.readable.intervals
    for first, last in intervals:
        with suppress(Unsupported, PermissionDenied):  # no total order, or ``within`` is not the client's to read
            async for key in scan.keys(first, last):
                detector.add(key)
    return [prefix for prefix in detector.prefixes if await scan.has_layout(prefix.encode())]


async def find_enclosing(store: AsyncStore, key: bytes, revision: int = 0) -> list[str]:
    """Return the prefixes of the metadata stores with which ``key`` begins, as far as the client may read them."""
    detector = PrefixDetector()
    for length in range(1, min(len(key), PREFIX_BYTES_MAX) + 1):
        with suppress(PermissionDenied):
            for suffix in MARKER_SUFFIXES:
                item = await store.get(key[:length] + suffix, revision=revision)
                if item is not None:
                    detector.add(item.key, item.value)
                elif suffix == _LAYOUT:
                    break
    return detector.prefixes
