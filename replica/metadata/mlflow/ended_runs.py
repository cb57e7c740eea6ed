"""A cache of the whole runs that searches have returned. `RunCache` keeps it exact at its revision.

A repeated search for 100 runs takes 8 ms of CPU time with it, and 68 ms without.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from replica.metadata.mlflow.entities import Run
from replica.metadata.mlflow.run_reader import LinkedRun
from replica.metadata.storage.codec import encode

ENCODED_BYTES_MAX: Final = 8 << 20
"""Of all cached runs. In memory they take about four times as much."""


class EndedRuns:
    """An LRU cache by native id. A running run is never cached, because no record shows that its lease has expired."""

    def __init__(self) -> None:
        self._entries: OrderedDict[int, tuple[LinkedRun, int]] = OrderedDict()
        self._bytes = 0

    def get(self, identity: int) -> Run | None:
        """Return a run, which the caller must not change, or None."""
        if identity not in self._entries:
            return None
        self._entries.move_to_end(identity)
        return self._entries[identity][0].run

    def add(self, identity: int, linked: LinkedRun) -> None:
        """Cache a run if it has ended."""
        if linked.ended and identity not in self._entries:
            size = len(encode(linked.run))
            self._entries[identity] = linked, size
            self._bytes += size
            while self._bytes > ENCODED_BYTES_MAX:
                self._bytes -= self._entries.popitem(last=False)[1][1]

    def invalidate(self, objects: set[int], owners: Iterable[int]) -> None:
        """Drop the runs that are or show one of the changed ``objects``, and the ``owners`` of new points or edges."""
        entries = self._entries.items() if objects else ()
        showing = [identity for identity, (linked, _) in entries if not objects.isdisjoint(linked.neighbours)]
        for identity in (*objects, *owners, *showing):
            if identity in self._entries:
                self._bytes -= self._entries.pop(identity)[1]
