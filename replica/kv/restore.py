"""Builds a new state from the keys, leases and replicated settings of a backup.

Keys keep their revisions and versions, and leases keep their IDs with a full TTL. There are no sessions. The history
starts, fully compacted, at the backup's revision, or at a later one so that no revision of the original cluster is
reused (`replica.kv.history_origin`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from .features import BASE_LEVEL, LEVEL_7, size_requirement, write_feature_level
from .history_origin import HistoryOrigin, write_origin
from .layout import HISTORY, history_records
from .leases import Leases
from .meta import write_meta
from .operations import KeyValue
from .quotas import Quotas
from .sessions import Sessions
from .settings import StateRecord, settings_level
from .store import Store

CHUNK_BYTES: Final = 2 << 20
"""Bytes written per commit. Few, so that LMDB reuses its memory."""

ENDED_TTL_MS: Final = 10_000
"""The TTL of a lease that a key refers to but the backup does not list."""


class ImpossibleRevisions(ValueError):
    """The revisions of a key contradict each other or the store's."""


def check_revisions(items: Iterable[KeyValue], revision: int) -> None:
    """Raise `ImpossibleRevisions` unless each item can be a live key as of ``revision``."""
    for item in items:
        if not 0 < item.create_revision <= item.mod_revision <= revision or item.version < 1:
            raise ImpossibleRevisions(f"key {item.key!r} has impossible revisions as of revision {revision}")


def restore(
    store: Store,
    *,
    revision: int,
    pages: Iterable[Sequence[KeyValue]],
    leases: Iterable[tuple[int, int]] = (),
    key_bound_leases: frozenset[int] = frozenset(),
    origin: HistoryOrigin | None = None,
    settings: Sequence[StateRecord] = (),
) -> int:
    """Fill an empty store with the items of ``pages``, in ascending key order, as of ``revision``. Return their number.

    ``leases`` are pairs of ID and TTL in milliseconds. Without an ``origin`` the store continues from ``revision``.
    Raises `ImpossibleRevisions`.
    """
    table = Leases(store)
    for lease, ttl_ms in leases:
        table.grant(ttl_ms, lease, key_bound=lease in key_bound_leases)
    size = count = 0
    level = max(settings_level(settings), LEVEL_7 if key_bound_leases else BASE_LEVEL)
    for setting in settings:
        store.put(*setting)
    quotas = Quotas()
    quotas.load(store)
    for record in quotas.records.values():  # each is counted again, also one that was not in force yet
        record.used_bytes, record.cursor = 0, None
    quotas.reindex()
    for page in filter(None, pages):
        check_revisions(page, revision)
        store.put_many(HISTORY, history_records(page), append=True)
        for item in [item for item in page if item.lease]:
            if item.lease not in table:
                # The lease ended while the backup was taken, so let it expire here too.
                table.grant(ENDED_TTL_MS, item.lease)
            table.move(item.key, 0, item.lease)
        for item in page if quotas.records else ():
            quotas.charge(item.key, len(item.key) + len(item.value))
        key_sizes, value_sizes = [len(item.key) for item in page], [len(item.value) for item in page]
        if (needed := size_requirement(max(key_sizes), max(value_sizes))) is not None:
            level = max(level, needed.level)
        count += len(page)
        size += sum(key_sizes) + sum(value_sizes)
        if size >= CHUNK_BYTES:
            store.commit()
            size = 0
    if origin is not None:
        table.skip_ids(origin.session)
        sessions = Sessions(store)
        sessions.restart_at(origin.session)
        sessions.save()
        write_origin(store, origin)
    table.save()
    for record in quotas.records.values():
        record.lowest_bytes = record.used_bytes
    quotas.save(store)
    write_feature_level(store, level)  # what these keys need: earlier releases must not join
    start = revision if origin is None else origin.revision
    write_meta(store, applied=0, revision=start, compacted=start, gc_floor=start)
    store.commit()
    return count
