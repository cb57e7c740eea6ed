"""State fingerprints: partitioned hashes that show whether replicas have diverged, which ones, and from which revision.

The state is split into parts with two sums each. The *position sum* identifies the writes applied to the part, and the
*content sum* covers its data. Under every protocol, replicas with equal position sums must have equal content sums.
Parts at different positions are not compared, because they may legitimately differ.

- Under a total order, the whole state has one position. Parts are revision ranges, so the lowest differing part shows
  where the divergence began.
- Under a per-object order, and with registers, each key has its own position, so parts are sets of keys. Keys that are
  being written, and registers of which a replica legitimately has an old version, are not compared.

The sums are independent of record order and cover only what clients can see, not the storage layout. Only fingerprints
of the same version are compared. The results that sessions retain are excluded, because their wording may differ
between the releases of a rolling upgrade.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from hashlib import blake2b
from typing import Final, cast
from zlib import crc32

import msgspec

from .machine import StateMachine
from .objects.machine import ObjectMachine
from .store import Reader, Store

FINGERPRINT_VERSION: Final = "2"
"""Raised with every change to how fingerprints are computed."""

PARTS: Final = 1024

KEYS_PER_PAUSE: Final = 64
"""Keys between two calls of the ``between`` callback."""

_MASK: Final = (1 << 64) - 1

_encode = msgspec.msgpack.Encoder().encode


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """The 64-bit sums of one replica's state."""

    version: str
    position_sums: tuple[int, ...]
    """One per part, or a single number if all parts are at the same position."""
    content_sums: tuple[int, ...]
    """One per part."""
    keys: int
    position: int = 0
    """The applied position, if there is one."""
    revision: int = 0
    first: int = 0
    """Under a total order, the first revision of the first part."""
    width: int = 0
    """Under a total order, the revisions per part. The last part covers sessions, leases, rights and quotas."""


class Difference(msgspec.Struct, frozen=True):
    """The result of comparing fingerprints."""

    differing: tuple[int, ...] = ()
    """The replicas that differ from others; all of them if no majority agrees."""
    diverged: tuple[int, ...] = ()
    """The replicas that differ from a majority of the members."""
    part: int = -1
    """The first part that differs."""
    compared: int = 0
    """The number of parts that at least two replicas had at the same position."""


def fingerprint_of(
    reader: Reader, *, first: int = 0, last: int = 0, between: Callable[[], object] = lambda: None
) -> Fingerprint:
    """Return the fingerprint of a committed state under a total order. Raises `CorruptState`.

    If ``last`` is given, the parts cover only the revisions from ``first`` to ``last``. ``between`` is called every
    `KEYS_PER_PAUSE` keys, and may raise to abort.
    """
    machine = StateMachine(cast("Store", reader))  # loading writes nothing
    history = machine.history
    last = last or history.revision
    width = max(1, -(-(last + 1 - first) // PARTS))
    sums = [0] * (PARTS + 1)
    keys = 0
    for item in history.stored_items():
        keys += 1
        if first <= item.mod_revision <= last:
            sums[(item.mod_revision - first) // width] += _hash64(_encode(item))
        if keys % KEYS_PER_PAUSE == 0:
            between()
    sums[PARTS] = _hash64(machine.sessions.executed()) + _hash64(machine.leases.canonical()) + history.compacted
    if machine.auth.changes:
        sums[PARTS] += _hash64(machine.auth.canonical())
    if quotas := history.quotas.canonical():
        sums[PARTS] += _hash64(quotas)
    return Fingerprint(
        FINGERPRINT_VERSION,
        (machine.applied,),
        tuple(each & _MASK for each in sums),
        keys,
        machine.applied,
        history.revision,
        first,
        width,
    )


class KeyedSums:
    """Accumulates the fingerprint of keys that each have their own version."""

    def __init__(self) -> None:
        self._position_sums = [0] * PARTS
        self._content_sums = [0] * PARTS
        self._keys = 0

    def add(self, key: bytes, version: object, content: object) -> None:
        """Add a key to its part's sums."""
        part = crc32(key) % PARTS
        self._position_sums[part] += _hash64(_encode((key, version)))
        self._content_sums[part] += _hash64(_encode((key, version, content)))
        self._keys += 1

    def fingerprint(self, position: int = 0) -> Fingerprint:
        """Return the fingerprint of the keys added."""
        positions, contents = (
            tuple(each & _MASK for each in sums) for sums in (self._position_sums, self._content_sums)
        )
        return Fingerprint(FINGERPRINT_VERSION, positions, contents, self._keys, position)


def object_fingerprint_of(reader: Reader, *, between: Callable[[], object] = lambda: None) -> Fingerprint:
    """Return the fingerprint of a committed state under a per-object order. Raises `CorruptState`."""
    machine = ObjectMachine(cast("Store", reader))
    sums = KeyedSums()
    for number, (key, record) in enumerate(machine.records(), 1):
        sums.add(key, record.revision, record.item)
        if number % KEYS_PER_PAUSE == 0:
            between()
    return sums.fingerprint(machine.progress)


def _hash64(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big")


def compare(found: Mapping[int, Fingerprint], members: int) -> Difference:
    """Compare fingerprints, given by replica ID, in a configuration of ``members`` members. Deterministic."""
    differing: set[int] = set()
    diverged: set[int] = set()
    first_part = -1
    compared = 0
    for part in range(max((len(each.content_sums) for each in found.values()), default=0)):
        groups = _groups(found, part)
        compared += any(len(replicas) > 1 for replicas in map(_union, groups))
        for agreeing in groups:
            if len(agreeing) < 2:
                continue
            if first_part < 0:
                first_part = part
            largest = max(agreeing, key=len)
            if 2 * len(largest) > members:
                minority = _union(agreeing) - set(largest)
                diverged |= minority
                differing |= minority
            else:
                differing |= _union(agreeing)
    return Difference(tuple(sorted(differing)), tuple(sorted(diverged)), first_part, compared)


def _groups(found: Mapping[int, Fingerprint], part: int) -> list[list[list[int]]]:
    """Group the replicas by their position in ``part``, and within each position by content."""
    places: defaultdict[object, defaultdict[object, list[int]]] = defaultdict(lambda: defaultdict(list))
    for replica, each in sorted(found.items()):
        if part < len(each.content_sums):
            position_sums = each.position_sums[part] if len(each.position_sums) > 1 else each.position_sums[0]
            place = (each.version, len(each.position_sums), position_sums)
            places[place][each.content_sums[part], each.revision, each.first, each.width].append(replica)
    return [list(agreeing.values()) for agreeing in places.values()]


def _union(agreeing: Sequence[Sequence[int]]) -> set[int]:
    return {replica for replicas in agreeing for replica in replicas}


def revision_range(fingerprint: Fingerprint, part: int) -> tuple[int, int] | None:
    """Return a part's first and last revision, or None if it is not a revision range."""
    if not fingerprint.width or part >= PARTS:
        return None
    first = fingerprint.first + part * fingerprint.width
    return first, first + fingerprint.width - 1
