"""The objects that one call has decoded. Each field of a search would otherwise read and decode them again."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from replica.client import KeyValue
from synod.metadata.model import AnyObject
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database

STORED_BYTES_MAX: Final = 4 << 20


class ReusedObjects:
    """Decoded objects, which their readers must not change."""

    def __init__(self, free_bytes: int) -> None:
        self._by_revision: dict[int, dict[int, AnyObject | None]] = {}
        self._free_bytes = free_bytes

    def at(self, revision: int) -> Mapping[int, AnyObject | None]:
        """Return those that were read at a revision, by their ids."""
        return self._by_revision.get(revision, {})

    def decode(self, ids: Sequence[int], items: Sequence[KeyValue | None], revision: int) -> list[AnyObject | None]:
        """Decode items, and keep the objects if they fit."""
        objects = [None if item is None else decode_object(item) for item in items]
        if self._free_bytes and (size := sum(len(item.value) if item else 64 for item in items)) <= self._free_bytes:
            self._free_bytes -= size
            self._by_revision.setdefault(revision, {}).update(zip(ids, objects, strict=True))
        return objects


_NONE: Final = ReusedObjects(0)

_reused: Final = ContextVar[Mapping[Database, ReusedObjects] | None]("reused", default=None)


@contextmanager
def reusing_objects(db: Database) -> Iterator[None]:
    """Let this task, and those that it starts, read an object only once for each revision during the block."""
    reused = {db: ReusedObjects(STORED_BYTES_MAX)}
    token = _reused.set(reused)
    try:
        yield
    finally:
        reused.clear()  # a background task may have inherited it
        _reused.reset(token)


def reused_objects(db: Database, revision: int) -> ReusedObjects:
    """Return those of the enclosing `reusing_objects`. A transaction gets none, because it must compare its reads."""
    reused = _reused.get()
    return reused.get(db, _NONE) if reused and revision and not db.is_building_at(revision) else _NONE
