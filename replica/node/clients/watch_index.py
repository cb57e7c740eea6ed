"""Index from a key to the watches that match it. Watches with the same filter form a group."""

from __future__ import annotations

from collections.abc import Iterator

from replica.kv.operations import SYSTEM_PREFIX, WatchEvent, prefix_end
from replica.kv.watch_events import WatchCursor, WatchFilter

from .stream import ClientStream


class Watch:
    """One watch of one stream."""

    __slots__ = ("stream", "ended", "group", "id", "cursor", "progress")

    def __init__(
        self, stream: ClientStream, id_: int, group: WatchGroup, cursor: WatchCursor, *, progress: bool
    ) -> None:
        self.stream = stream
        self.id = id_
        self.group = group
        self.cursor = cursor
        """How far events have been delivered. Not maintained while the watch is live."""
        self.progress = progress
        """Whether the watch receives progress notifications."""
        self.ended = False


class WatchGroup:
    """The watches that have the same filter. ``live`` holds the live ones, by stream."""

    __slots__ = ("batches", "live", "selection", "size", "watches")

    def __init__(self, selection: WatchFilter) -> None:
        self.selection = selection
        self.watches = 0
        """Number of watches, live or not."""
        self.live: dict[ClientStream, dict[int, Watch]] = {}
        self.batches: list[tuple[int, list[WatchEvent]]] = []
        """Events collected for the next update."""
        self.size = 0


class WatchIndex:
    """Finds the groups whose filter matches a key."""

    def __init__(self) -> None:
        self._keys: dict[bytes, list[WatchGroup]] = {}
        self._prefixes: dict[int, dict[bytes, list[WatchGroup]]] = {}
        self._intervals: list[WatchGroup] = []

    def add(self, group: WatchGroup) -> None:
        self._list_of(group.selection).append(group)

    def remove(self, group: WatchGroup) -> None:
        selection = group.selection
        found = self._list_of(selection)
        found.remove(group)
        if found:
            return
        if _is_key(selection):
            del self._keys[selection.first]
        elif _is_prefix(selection):
            of_length = self._prefixes[len(selection.first)]
            del of_length[selection.first]
            if not of_length:
                del self._prefixes[len(selection.first)]

    def _list_of(self, selection: WatchFilter) -> list[WatchGroup]:
        if _is_key(selection):
            return self._keys.setdefault(selection.first, [])
        if _is_prefix(selection):
            return self._prefixes.setdefault(len(selection.first), {}).setdefault(selection.first, [])
        return self._intervals

    @property
    def comparisons(self) -> int:
        """The cost of `find` for one key."""
        return 1 + len(self._prefixes) + len(self._intervals)

    def find(self, key: bytes) -> Iterator[WatchGroup]:
        """Yield the groups that match ``key``."""
        groups = self._find_by_interval(key)
        if key.startswith(SYSTEM_PREFIX):
            return (group for group in groups if group.selection.holds(key))
        return groups

    def _find_by_interval(self, key: bytes) -> Iterator[WatchGroup]:
        if self._keys:
            yield from self._keys.get(key, ())
        for length, prefixes in self._prefixes.items():
            yield from prefixes.get(key[:length], ())
        for group in self._intervals:
            if group.selection.holds(key):
                yield group


def _is_key(selection: WatchFilter) -> bool:
    return selection.last == selection.first + b"\x00"


def _is_prefix(selection: WatchFilter) -> bool:
    return bool(selection.first) and selection.last == prefix_end(selection.first)


def live_watches(group: WatchGroup) -> list[Watch]:
    return [watch for by_id in group.live.values() for watch in by_id.values()]


def is_live(watch: Watch) -> bool:
    return watch.id in watch.group.live.get(watch.stream, ())
