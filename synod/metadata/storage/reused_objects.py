"""The objects that one search has decoded. Each of its fields would otherwise read and decode them again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from replica.client import KeyValue
from synod.metadata.model import AnyObject
from synod.metadata.storage.database import Database

STORED_BYTES_MAX: Final = 4 << 20


class ReusedObjects:
    """Objects by their ids, as one connection has read them at one revision. Readers must not change them."""

    def __init__(self, free_bytes: int) -> None:
        self.objects: dict[int, AnyObject | None] = {}
        self.free_bytes = free_bytes

    def add(self, ids: Sequence[int], objects: Sequence[AnyObject | None], items: Sequence[KeyValue | None]) -> None:
        """Keep decoded items, if they fit."""
        if self.free_bytes and (size := len(items) + sum(len(item.value) for item in items if item)) <= self.free_bytes:
            self.free_bytes -= size
            self.objects.update(zip(ids, objects, strict=True))


_reused: Final = ContextVar[dict[tuple[Database, int], ReusedObjects] | None]("reused", default=None)


@contextmanager
def reusing_objects(db: Database, revision: int) -> Iterator[None]:
    """Let this task, and those that it starts, read each object at a revision only once during the block."""
    reused = {(db, revision): ReusedObjects(STORED_BYTES_MAX)}
    token = _reused.set(reused)
    try:
        yield
    finally:
        reused.clear()  # a background task may have inherited it
        _reused.reset(token)


def reused_objects(db: Database, revision: int) -> ReusedObjects:
    """Return the objects of the enclosing `reusing_objects`; outside of one, an empty set that keeps nothing."""
    return (_reused.get() or {}).get((db, revision)) or ReusedObjects(0)
