"""The history's origin: the first revision of a cluster that was restored from a backup or recovered from quorum loss.

Such a store may lack acknowledged writes, while clients still hold the revisions, session IDs and lease IDs that went
with them. Reusing those numbers would make a watch skip changes, or confuse an old session with a new one. So the
history restarts far above any number that can have been issued. Earlier revisions become unreadable, and old sessions
are recognised by their IDs.

A backup knows nothing of the restores that came after it, so by default only the clock can order them. A history then
starts at the *clock revision*: the microseconds since 1970. No cluster writes that fast, so every earlier history has
stayed below it. It is less than 2^53, and so exact in JSON, until the year 2255.

etcd skips revisions too when a snapshot is restored with ``--bump-revision`` and ``--mark-compacted``.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .layout import META, decode_record
from .operations import REVISION_MAX
from .store import Reader, Store

REVISION_GAP: Final = 1_000_000_000
"""The minimum number of session IDs and lease IDs to skip, and of revisions if the clock is of no use."""

REVISIONS_PER_S: Final = 1_000_000
"""More than any cluster writes in a second."""

CLOCK_REVISION_MIN: Final = 10**15
"""Every clock revision is above this."""

_KEY: Final = b"beginning"


class HistoryOrigin(msgspec.Struct, frozen=True, array_like=True):
    """The point at which the current history starts."""

    cluster: str
    """The cluster that the history belongs to."""
    before: int
    """The last revision of the previous history."""
    revision: int
    """The first readable revision. Nothing was written between ``before`` and it."""
    session: int
    """Lower session IDs are invalid, and so are lower lease IDs unless the lease was restored."""


def gap_after(seconds: float) -> int:
    """Return the revisions to skip if the old cluster may have kept writing for ``seconds``."""
    return REVISION_GAP + int(max(0.0, seconds)) * REVISIONS_PER_S


def gap_to(clock_revision: int, revision: int, otherwise: int) -> int:
    """Return the gap from ``revision`` to the clock revision; ``otherwise`` for a history that is ahead of the clock.

    There is no minimum: it would put this history ahead of the clock, and so above that of the next restore.
    """
    return clock_revision - revision if revision < clock_revision else otherwise


def extra_id_gap(revision: int, gap: int) -> int:
    """Return how many IDs to skip besides the minimum, so that two quick restores of one backup get different ones."""
    return gap if revision >= CLOCK_REVISION_MIN and gap < REVISION_GAP else 0


def origin_after(revision: int, gap: int, cluster: str, extra_ids: int = 0) -> HistoryOrigin:
    """Return an origin ``gap`` revisions after ``revision``. Raises `ValueError`."""
    if gap < 0 or revision + max(gap, REVISION_GAP) > REVISION_MAX // 2:
        raise ValueError(f"a gap of {gap} revisions after revision {revision} leaves too few")
    return HistoryOrigin(cluster, revision, revision + gap, revision + max(gap, REVISION_GAP) + extra_ids + 1)


_encode: Final = msgspec.msgpack.Encoder().encode
_decoder: Final = msgspec.msgpack.Decoder(HistoryOrigin)


def read_origin(store: Reader) -> HistoryOrigin | None:
    """Return the stored origin, or None for a store that was never restored. Raises `CorruptState`."""
    data = store.get(META, _KEY)
    return None if data is None else decode_record(_decoder, META, _KEY, data)


def write_origin(store: Store, origin: HistoryOrigin) -> None:
    """Write the origin to the store's open transaction."""
    store.put(META, _KEY, _encode(origin))
