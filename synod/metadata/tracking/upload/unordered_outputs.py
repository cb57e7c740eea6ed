"""Spares the checkpoints of a process that only another process's wall clock calls superseded. No I/O.

The outputs that the processes of one attempt have left in their spools sort by time (`assets.ordering`), and their
hosts' clocks may disagree. Only the order within one spool, and that of attempts, is certain.
"""

from __future__ import annotations

from collections.abc import Sequence

from synod.metadata.maintenance.space.checkpoints import superseded
from synod.metadata.model import PURGED, Artifact


def find_unordered(outputs: Sequence[Artifact], keep: int, pattern: str | None) -> set[int]:
    """Return the ids of the outputs that ``keep`` retains if each process of their attempt is taken for the last."""
    places = {each.id: each.position for each in outputs if each.position and each.state != PURGED}
    spared: set[int] = set()
    for attempt_ms in {place.attempt_ms for place in places.values() if place.is_late}:
        spools = {identity: place.spool for identity, place in places.items() if place.attempt_ms == attempt_ms}
        distinct = set(spools.values())
        for spool in distinct if len(distinct) > 1 else ():
            comparable = [each for each in outputs if spools.get(each.id, spool) == spool]
            own = {each.id for each in comparable if each.id in spools}
            spared |= own.difference(superseded(comparable, keep, pattern))
    return spared
