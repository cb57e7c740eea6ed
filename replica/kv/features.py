"""Feature levels: what a cluster may use once all of its members run a release that supports it.

A replica applies a command that it cannot parse as invalid, so a command that only some members understand would make
their states diverge. Each release therefore supports a feature level, and whatever needs a level above the cluster's is
refused before it is proposed (`replica.node.peers.features`).

    level  what it adds
    1      keys of 250 bytes, values of 1 MiB; releases that advertise no level
    2      keys of 4,096 bytes, values of 2 MiB, the operations in `OPERATION_LEVELS`, and protocol switches
    3      access control; peer messages, records and protocol options that release 0.3.0 cannot read
    4      users change their own passwords and manage their own tokens; consoles record sign-ins; 16,384 sessions
    5      explicit roles, single sign-on, logging out, and strict rules for leases
    6      suspensions, blocks and lasting removals for the users of single sign-on; relays in VPaxos and WanKeeper
    7      a membership change names the next leader; key-bound leases; the source of a person's groups
    8      claims on the keys of locks; a lease records its grant; nested transactions
    9      the limit on a lease's keys counts those that an operation leaves it with
    10     Raft's options ``pre_vote`` and ``check_quorum``; quotas

The check is made at proposal only: a replica applies whatever it can parse. A release that changes how an existing
operation is applied branches on the replicated level instead (``History.feature_level``), which `RaiseFeatureLevel`
changes at the same log position on every replica.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, get_args

import msgspec

from .layout import META, CorruptState
from .operations import (
    Add,
    AnyOperation,
    AuthOperation,
    Compare,
    Condition,
    Delete,
    DeleteRange,
    Get,
    ImportOperation,
    Level5Operation,
    Level6Operation,
    NestedTransaction,
    OnBehalf,
    Put,
    QuotaOperation,
    RaiseFeatureLevel,
    Range,
    ReclaimingTransaction,
    ReleaseClaim,
    SelfServiceOperation,
    Transaction,
    Unchanged,
    prefix_end,
)
from .store import Reader, Store

BASE_LEVEL: Final = 1
LEVEL_2: Final = 2
LEVEL_3: Final = 3
LEVEL_4: Final = 4
LEVEL_5: Final = 5
LEVEL_6: Final = 6
LEVEL_7: Final = 7
LEVEL_8: Final = 8
LEVEL_9: Final = 9
LEVEL_10: Final = 10

SUPPORTED_LEVEL: Final = LEVEL_10
"""The highest level that this release supports."""

BASE_KEY_BYTES_MAX: Final = 250
BASE_VALUE_BYTES_MAX: Final = 1 << 20

OPERATION_LEVELS: Final[Mapping[type, int]] = {
    **dict.fromkeys((RaiseFeatureLevel, *get_args(ImportOperation)), LEVEL_2),
    **dict.fromkeys((OnBehalf, *get_args(AuthOperation)), LEVEL_3),
    **dict.fromkeys(get_args(SelfServiceOperation), LEVEL_4),
    **dict.fromkeys(get_args(Level5Operation), LEVEL_5),
    **dict.fromkeys(get_args(Level6Operation), LEVEL_6),
    **dict.fromkeys((ReleaseClaim, NestedTransaction), LEVEL_8),
    **dict.fromkeys((ReclaimingTransaction, *get_args(QuotaOperation)), LEVEL_10),
}
"""The operations that the base level lacks, with the level that introduces each."""

ALL_REQUESTS_LEVEL: Final = max(OPERATION_LEVELS.values())
"""The level from which every request is allowed, so that none needs to be checked."""

_KEY: Final = b"feature_level"


class Requirement(NamedTuple):
    """A level above the base level that a request needs."""

    level: int
    what: str
    """The part of the request that needs it, for an error message."""
    oversized: bool
    """True for a key or value beyond an earlier limit, False for a new operation."""


def unmet_requirement(operations: Iterable[AnyOperation | Condition], level: int) -> Requirement | None:
    """Return the first requirement of ``operations`` that lies above ``level``, or None if there is none."""
    for operation in operations:
        if level >= LEVEL_2 and OPERATION_LEVELS.get(type(operation), BASE_LEVEL) <= level:
            continue  # no size needs more
        needed = requirement(operation)
        if needed is not None and needed.level > level:
            return needed
        if level < LEVEL_2 and isinstance(operation, Transaction):  # only the size of a part can need a level
            parts = (*operation.conditions, *operation.then, *operation.otherwise)
            if (needed := unmet_requirement(parts, level)) is not None:
                return needed
    return None


def requirement(operation: AnyOperation | Condition) -> Requirement | None:
    """Return what one operation needs beyond the base level. The parts of a transaction are not examined."""
    if (level := OPERATION_LEVELS.get(type(operation))) is not None:
        return Requirement(level, f"the operation {type(operation).__name__}", oversized=False)
    match operation:
        case Put():
            return size_requirement(len(operation.key), len(operation.value))
        case Get() | Delete() | Add() | Compare():
            return size_requirement(len(operation.key))
        case Range() | DeleteRange() | Unchanged():
            return size_requirement(max(len(operation.first), len(operation.last)))
    return None


def size_requirement(key_bytes: int, value_bytes: int = 0) -> Requirement | None:
    """Return what a key and a value of these sizes need beyond the base level."""
    if key_bytes > BASE_KEY_BYTES_MAX:
        return Requirement(LEVEL_2, f"a key of more than {BASE_KEY_BYTES_MAX} bytes", oversized=True)
    if value_bytes > BASE_VALUE_BYTES_MAX:
        return Requirement(LEVEL_2, f"a value of more than {BASE_VALUE_BYTES_MAX} bytes", oversized=True)
    return None


def guard_end(last: bytes) -> bytes:
    """Return an end for `Unchanged` that is no smaller than ``last``, and valid at every level that allows its key.

    The successor of a 250-byte key is too long for the base level. The first key that does not begin with it is not,
    and a guard on a wider interval is safe.
    """
    return prefix_end(last[:-1]) if len(last) == BASE_KEY_BYTES_MAX + 1 else last


def read_feature_level(store: Reader) -> int:
    """Return the level recorded in the replicated state. Raises `CorruptState`."""
    data = store.get(META, _KEY)
    try:
        return BASE_LEVEL if data is None else msgspec.msgpack.decode(data, type=int)
    except msgspec.DecodeError as error:
        raise CorruptState(META, _KEY, str(error)) from None


def write_feature_level(store: Store, level: int) -> None:
    """Record the level in the open transaction. The base level has no record, as in the releases that lack levels."""
    if level > BASE_LEVEL:
        store.put(META, _KEY, msgspec.msgpack.encode(level))
