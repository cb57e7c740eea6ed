"""Where the history of a store begins that goes on from what was left of another.

A backup lacks what was written after it, and the survivors of a lost majority may lack what was acknowledged last. But
programs may know of that: they hold revisions, sessions and leases that the store has given out and knows nothing of.
Were the next ones counted on from what is left, the same numbers would mean something else: a watch would pass over
changes, an old session would be taken for a new one. So the history begins again, far above whatever can have been
given out; revisions from before can't be read any more, and sessions from before are recognised by their numbers.

etcd does the same when a snapshot is restored with ``--bump-revision`` and ``--mark-compacted``.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .layout import META, CorruptState
from .operations import REVISION_MAX
from .store import Reader, Store

REVISION_GAP: Final = 1_000_000_000
"""At least so many revisions, sessions and leases are passed over."""

REVISIONS_PER_S: Final = 1_000_000
"""More than any cluster writes in a second."""

_KEY: Final = b"beginning"


class HistoryOrigin(msgspec.Struct, frozen=True, array_like=True):
    """Where the present history begins."""

    cluster: str
    """Whose history it is."""
    before: int
    """The last revision of the one before."""
    revision: int
    """The first that can be read. Nothing was written between the two."""
    session: int
    """No session below this one belongs to the store, and no lease but those that were taken over."""


def gap_after(seconds: float) -> int:
    """What to leave out for a cluster that may have gone on writing for so many seconds.

    A second store made from the same backup, later on, begins above all that the first has given out until then.
    """
    return REVISION_GAP + int(max(0.0, seconds)) * REVISIONS_PER_S


def origin_after(revision: int, gap: int, cluster: str) -> HistoryOrigin:
    """A history that begins ``gap`` revisions behind the last known one. Raises `ValueError`."""
    if gap < 0 or revision + max(gap, REVISION_GAP) > REVISION_MAX // 2:
        raise ValueError(f"a gap of {gap} revisions behind revision {revision} leaves too few")
    return HistoryOrigin(cluster, revision, revision + gap, revision + max(gap, REVISION_GAP) + 1)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(HistoryOrigin).decode


def read_origin(store: Reader) -> HistoryOrigin | None:
    """What the store says; None for one that began at its first change. Raises `CorruptState`."""
    data = store.get(META, _KEY)
    if data is None:
        return None
    try:
        return _decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptState(META, _KEY, str(error)) from None


def write_origin(store: Store, beginning: HistoryOrigin) -> None:
    """Have the store say so, as part of the open transaction."""
    store.put(META, _KEY, _encode(beginning))
