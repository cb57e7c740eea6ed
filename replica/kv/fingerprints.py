"""Fingerprints of states: do replicas hold the same, and if not, who differs and from where on?

Theory of operation
-------------------
A state is cut into parts, and of each part two sums are kept. *Where it stands* says what has happened to it, *what it
holds* is over the content. Whatever the protocol, replicas at which a part stands at the same place must hold the same
there; and what stands elsewhere isn't compared, for it may rightly be different.

- With one order over all commands the whole state stands at a position. Its parts are stretches of revisions: the
  lowest part that differs says where it began.
- With an order by object, and with registers, there is no position of the whole. A key stands where its own writes have
  brought it, so parts are sets of keys. Those that are written at this very moment are left out, and so are registers
  of which a replica rightly has an old version.

The sums do not depend on the order in which the records come (they are added up), and are made of what clients can see:
how a replica stores it is its own affair. Only those that were made in the same way are compared. The answers that
sessions keep are left out: a release may word one otherwise than the one before, and what replicas hold may be from the
time when the cluster was being upgraded.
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
"""How fingerprints are made; goes up with every change of that."""

PARTS: Final = 1024

KEYS_PER_PAUSE: Final = 64
"""Keys between two calls of what a fingerprint was given to call."""

_MASK: Final = (1 << 64) - 1

_encode = msgspec.msgpack.Encoder().encode


class Fingerprint(msgspec.Struct, frozen=True, array_like=True):
    """What a state comes to. Sums have 64 bits."""

    version: str
    position_sums: tuple[int, ...]
    """Where each part stands; a single number where all stand at the same place."""
    content_sums: tuple[int, ...]
    """What each part holds."""
    keys: int
    position: int = 0
    """The position applied, where one order has any."""
    revision: int = 0
    first: int = 0
    """With one order: the revision at which the first part begins."""
    width: int = 0
    """With one order: the revisions of a part. The last part is what has no revision: sessions and leases."""


class Difference(msgspec.Struct, frozen=True):
    """What a comparison came to."""

    differing: tuple[int, ...] = ()
    """Replicas that differ from others; all of them where nobody can tell who is right."""
    diverged: tuple[int, ...] = ()
    """Those of them that contradict a majority of the members."""
    part: int = -1
    """The first part that differs."""
    compared: int = 0
    """Parts that stood at the same place at two replicas or more."""


def fingerprint_of(
    reader: Reader, *, first: int = 0, last: int = 0, between: Callable[[], object] = lambda: None
) -> Fingerprint:
    """The fingerprint of the committed state of an order over all commands. Raises `CorruptState`.

    With a ``last`` revision, its parts are stretches of the revisions from ``first`` to that one alone. ``between`` is
    called every `KEYS_PER_PAUSE` keys; what it raises ends the work.
    """
    machine = StateMachine(cast("Store", reader))  # one that was just loaded has nothing to write
    history = machine.history
    last = last or history.revision
    width = max(1, -(-(last + 1 - first) // PARTS))
    sums = [0] * (PARTS + 1)
    keys = 0
    for item in history.stored_items():
        keys += 1
        if first <= item.mod_revision <= last:
            sums[(item.mod_revision - first) // width] += _number(_encode(item))
        if keys % KEYS_PER_PAUSE == 0:
            between()
    sums[PARTS] = _number(machine.sessions.executed()) + _number(machine.leases.canonical()) + history.compacted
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
    """The fingerprint of keys each of which has a version of its own, in the making."""

    def __init__(self) -> None:
        self._standing = [0] * PARTS
        self._holding = [0] * PARTS
        self._keys = 0

    def add(self, key: bytes, version: object, content: object) -> None:
        """Count a key in."""
        part = crc32(key) % PARTS
        self._standing[part] += _number(_encode((key, version)))
        self._holding[part] += _number(_encode((key, version, content)))
        self._keys += 1

    def fingerprint(self, position: int = 0) -> Fingerprint:
        """What it came to."""
        standing, holding = (tuple(each & _MASK for each in sums) for sums in (self._standing, self._holding))
        return Fingerprint(FINGERPRINT_VERSION, standing, holding, self._keys, position)


def object_fingerprint_of(reader: Reader, *, between: Callable[[], object] = lambda: None) -> Fingerprint:
    """The fingerprint of the committed state of an order by object. Raises `CorruptState`."""
    machine = ObjectMachine(cast("Store", reader))
    sums = KeyedSums()
    for number, (key, record) in enumerate(machine.records(), 1):
        sums.add(key, record.revision, record.item)
        if number % KEYS_PER_PAUSE == 0:
            between()
    return sums.fingerprint(machine.progress)


def _number(data: bytes) -> int:
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "big")


def compare(found: Mapping[int, Fingerprint], members: int) -> Difference:
    """Compare the fingerprints of replicas, by their ids, in a configuration of so many ``members``.

    Pure, so that whoever is told the same comes to the same.
    """
    differing: set[int] = set()
    diverged: set[int] = set()
    first_part = -1
    compared = 0
    for part in range(max((len(each.content_sums) for each in found.values()), default=0)):
        groups = _groups(found, part)
        compared += any(len(replicas) > 1 for replicas in map(_together, groups))
        for held in groups:
            if len(held) < 2:
                continue
            if first_part < 0:
                first_part = part
            largest = max(held, key=len)
            if 2 * len(largest) > members:
                strangers = _together(held) - set(largest)
                diverged |= strangers
                differing |= strangers
            else:
                differing |= _together(held)
    return Difference(tuple(sorted(differing)), tuple(sorted(diverged)), first_part, compared)


def _groups(found: Mapping[int, Fingerprint], part: int) -> list[list[list[int]]]:
    """Of those that stand at the same place with a part, who holds the same there."""
    places: defaultdict[object, defaultdict[object, list[int]]] = defaultdict(lambda: defaultdict(list))
    for replica, each in sorted(found.items()):
        if part < len(each.content_sums):
            position_sums = each.position_sums[part] if len(each.position_sums) > 1 else each.position_sums[0]
            place = (each.version, len(each.position_sums), position_sums)
            places[place][each.content_sums[part], each.revision, each.first, each.width].append(replica)
    return [list(held.values()) for held in places.values()]


def _together(held: Sequence[Sequence[int]]) -> set[int]:
    return {replica for replicas in held for replica in replicas}


def revision_range(fingerprint: Fingerprint, part: int) -> tuple[int, int] | None:
    """The first and the last revision of a part; None where it is none of revisions."""
    if not fingerprint.width or part >= PARTS:
        return None
    first = fingerprint.first + part * fingerprint.width
    return first, first + fingerprint.width - 1


__all__ = [
    "FINGERPRINT_VERSION", "PARTS", "KEYS_PER_PAUSE", "Difference", "Fingerprint", "KeyedSums", "compare", "fingerprint_of",
    "object_fingerprint_of", "revision_range",
]  # fmt: skip
