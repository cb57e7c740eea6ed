"""The authorization rules: which rights each operation needs.

Reading a key needs read access, and changing it write access. A write that reveals the key's state needs both. A
transaction needs the rights for its conditions and both branches. Leases have no owner: revoking one, or attaching a
key to it, needs write access to all its keys, and listing them needs read access. With strict leases, as in etcd
3.5.30, so do renewing a lease and listing the leases. Any operation without a rule here needs an administrator.

From feature level 5, the reader of a key may also read it with `PROTECTED_PREFIX` before it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, get_args

from msgspec.structs import replace

from replica.kv import operations as kv
from replica.kv.features import LEVEL_5, LEVEL_8
from replica.kv.history import History

from .records import ALL_KEYS, PROTECTED_PREFIX, ROOT, KeyRanges, Level, OwnToken, Permission, Rights, User

CHECKED_LEASES_MAX: Final = 1000
"""With strict leases, listing more than these needs read access to all keys: checking each would stall the replica."""

_SHOWN_BYTES_MAX: Final = 80

_OWN: Final = (
    kv.GetAuthStatus,
    kv.WhoAmI,
    kv.AddLogin,
    kv.RemoveLogin,
    kv.GetAccount,
    *get_args(kv.SelfServiceOperation),
)
_READS: Final = (kv.Get, kv.Range, kv.DescribeLease, kv.ListLeases, kv.ListQuotas, kv.MeasureUsage, *_OWN)
_WRITES: Final = (kv.Put, kv.Delete, kv.DeleteRange, kv.Add, kv.NestedTransaction, kv.LeaseOperationBase)
_ON_KEY: Final = frozenset({kv.Put, kv.Get, kv.Delete, kv.Add, kv.Compare})
_ON_INTERVAL: Final = frozenset({kv.Range, kv.DeleteRange, kv.Unchanged, kv.ListQuotas, kv.MeasureUsage})

_AFTER_ALL_KEYS: Final = b"\xff" * kv.BOUND_BYTES_MAX


def token_rights(name: str, level: Level, prefixes: Iterable[bytes]) -> Rights:
    """Return the rights of a token that has no user."""
    intervals = [(prefix, kv.prefix_end(prefix)) for prefix in prefixes]
    keys = KeyRanges.union(intervals) if intervals else ALL_KEYS
    return Rights(f"the token '{name}'", level, keys, keys if level >= Level.WRITE else KeyRanges())


def user_rights(user: User, permissions: list[Permission]) -> Rights:
    """Return the rights of a user whose roles have these permissions."""
    subject = f"the user '{user.name}'"
    if ROOT in user.roles:
        return Rights(subject, Level.ADMIN, user=user.name)
    readable = KeyRanges.union(granted.interval for granted in permissions if granted.access != "write")
    writable = KeyRanges.union(granted.interval for granted in permissions if granted.access != "read")
    return Rights(subject, Level.WRITE, readable, writable, user.name)


def own_token_rights(token: OwnToken, inherited: Rights) -> Rights:
    """Return what is left of the rights of a token's user, or of its parent, within the token's limits."""
    subject = f"the token '{token.name}' of the user '{token.user}'"
    if not (token.read_only or token.prefixes):
        return Rights(subject, inherited.level, inherited.readable, inherited.writable, token.user)
    limits = token_rights(token.name, Level.READ if token.read_only else Level.WRITE, token.prefixes)
    readable = inherited.readable.intersection(limits.readable)
    return Rights(subject, Level.WRITE, readable, inherited.writable.intersection(limits.writable), token.user)


def required_level(operation: kv.AnyOperation) -> tuple[Level, str]:
    """Return the level that an operation needs, and a word for the action."""
    if isinstance(operation, _READS):
        return Level.READ, "reading"
    if isinstance(operation, _WRITES):
        return Level.WRITE, "writing"
    if isinstance(operation, kv.Transaction):
        return max(map(required_level, (*operation.then, *operation.otherwise)), default=(Level.READ, "reading"))
    if isinstance(operation, kv.QuotaOperationBase):
        return Level.ADMIN, "changing a quota"
    if isinstance(operation, kv.ImportOperationBase):
        return Level.ADMIN, "importing"
    return Level.ADMIN, "compacting" if isinstance(operation, kv.Compact) else type(operation).__name__


def level_denial(rights: Rights, level: Level, action: str) -> str:
    """Return why the rights do not allow an action that needs ``level``; empty if they do."""
    if rights.level >= level:
        return ""
    if rights.user:
        return f"{action} needs the role {ROOT}, which {rights.subject} does not have"
    held = rights.level.name.lower()
    return f"{action} needs the role {level.name.lower()}, and {rights.subject} has the role {held}"


def stays_within(operations: Iterable[Any], keys: KeyRanges) -> bool:
    """Return True if the operations touch only these keys, and involve no lease and no administration.

    This decides most batches without `denial`, which would add over 10 % to the CPU time of pipelined transactions.
    """
    bounds = keys.bounds
    first = last = b""  # the interval of the previous key, which usually has the next one too
    for operation in operations:
        nested = type(operation) is kv.Transaction
        for part in operation.conditions + operation.then + operation.otherwise if nested else (operation,):
            kind = type(part)
            if kind not in _ON_KEY:
                if kind is kv.NestedTransaction and stays_within(part.accesses(), keys):
                    continue
                if kind not in _ON_INTERVAL or not keys.covers(part.first, part.last):
                    return False
            elif kind is kv.Put and part.lease:
                return False
            elif not first <= part.key < last:
                index = bisect_right(bounds, part.key)
                if not index & 1:
                    return False
                first, last = bounds[index - 1], bounds[index] if index < len(bounds) else _AFTER_ALL_KEYS
    return True


def has_full_access(rights: Rights | str, operations: Sequence[Any]) -> bool:
    """Return True if the holder may both read and write all that the operations touch. If not, `denial` decides."""
    return (
        type(rights) is Rights
        and stays_within(operations, rights.writable)
        and (rights.readable == rights.writable or stays_within(operations, rights.readable))
    )


def denial(rights: Rights, operation: kv.AnyOperation, history: History | None, *, strict_leases: bool = False) -> str:
    """Return why the rights do not allow the operation; empty if they do. Leases are checked only with ``history``."""
    if type(operation) is kv.WithRoles:
        operation = operation.operation
    if history is None or history.feature_level >= LEVEL_5:
        rights = with_protected_keys(rights)
    reason = level_denial(rights, *required_level(operation)) or _scope_denial(rights, operation, history)
    if strict_leases and history is not None:
        return reason or _strict_lease_denial(rights, operation, history)
    return reason


def with_protected_keys(rights: Rights) -> Rights:
    """Return the rights together with that to read the protected counterpart of each readable key."""
    return replace(rights, readable=_with_counterparts(rights.readable))


@lru_cache(maxsize=1024)
def _with_counterparts(keys: KeyRanges) -> KeyRanges:
    end = kv.prefix_end(PROTECTED_PREFIX)
    counterparts = [
        (PROTECTED_PREFIX + first, PROTECTED_PREFIX + last if last else end) for first, last in keys.intervals
    ]
    return KeyRanges.union([*keys.intervals, *counterparts])


def interval_denial(rights: Rights, verb: str, first: bytes, last: bytes, history: History | None = None) -> str:
    """Return why the holder may not ``read`` or ``write`` all of ``[first, last)``; empty if it may."""
    if _keys(rights, verb).covers(first, last):
        return ""
    return _outside(rights, verb, f"the interval from {_show(first, history)} to {_show(last, history)}")


def _scope_denial(rights: Rights, operation: kv.AnyOperation | kv.Condition, history: History | None) -> str:
    match operation:
        case kv.Put() | kv.Delete():
            reason = _key_denial(rights, "write", operation.key, history)
            if operation.previous or operation.if_revision is not None:
                reason = reason or _key_denial(rights, "read", operation.key, history)
            if type(operation) is kv.Put and operation.lease:
                reason = reason or _lease_denial(rights, "write", operation.lease, history)
            return reason
        case kv.Get() | kv.Compare():
            return _key_denial(rights, "read", operation.key, history)
        case kv.Transaction():
            for part in (*operation.conditions, *operation.then, *operation.otherwise):
                if reason := _scope_denial(rights, part, history):
                    return reason
        case kv.NestedTransaction():
            return next(filter(None, (_scope_denial(rights, part, history) for part in operation.accesses())), "")
        case kv.Range() | kv.Unchanged() | kv.ListQuotas() | kv.MeasureUsage():
            return interval_denial(rights, "read", operation.first, operation.last, history)
        case kv.Add() | kv.ReleaseClaim():
            return _key_denial(rights, "write", operation.key, history) or _key_denial(
                rights, "read", operation.key, history
            )
        case kv.DeleteRange(first, last, previous):
            reason = interval_denial(rights, "write", first, last, history)
            return reason or (interval_denial(rights, "read", first, last, history) if previous else "")
        case kv.RevokeLease():
            return _lease_denial(rights, "write", operation.lease, history)
        case kv.DescribeLease(names=True):
            return _lease_denial(rights, "read", operation.lease, history)
        case kv.ImportOperationBase() | kv.AuthOperationBase() | kv.QuotaOperationBase() if not isinstance(
            operation, _READS
        ):
            # An administrator that is confined to prefixes must not be able to widen its own rights.
            return "" if rights.writable == ALL_KEYS else _outside(rights, "write", "the whole key space")
    return ""


def _key_denial(rights: Rights, verb: str, key: bytes, history: History | None) -> str:
    return "" if _keys(rights, verb).contains(key) else _outside(rights, verb, f"the key {_show(key, history)}")


def _strict_lease_denial(rights: Rights, operation: kv.AnyOperation, history: History) -> str:
    if type(operation) is kv.KeepAlive:
        return _lease_denial(rights, "write", operation.lease, history)
    if type(operation) is not kv.ListLeases or rights.readable == ALL_KEYS:
        return ""
    history.index_queued_puts()  # a queued put may end a key-bound lease
    if len(history.leases) > CHECKED_LEASES_MAX:
        return f"listing more than {CHECKED_LEASES_MAX} leases needs read access to all keys"
    history.meter.records += len(history.leases)
    if any(_lease_denial(rights, "read", lease, history) for lease in sorted(history.leases.ids())):
        return _outside(rights, "read", "a key of one of the leases")
    return ""


def _lease_denial(rights: Rights, verb: str, lease: int, history: History | None) -> str:
    """Check a lease's keys with one seek for each permitted interval that has some, however many they are."""
    permitted = _keys(rights, verb)
    if history is None or permitted == ALL_KEYS or not lease:
        return ""
    history.index_queued_puts()
    if lease not in history.leases:
        return ""
    first = b""
    while keys := history.leases.keys_of(lease, first, 1):
        history.meter.records += 1
        if not permitted.contains(keys[0]):
            return _outside(rights, verb, f"a key of lease {lease}")
        if not (first := permitted.end_after(keys[0])):
            break
    return ""


def _keys(rights: Rights, verb: str) -> KeyRanges:
    return rights.readable if verb == "read" else rights.writable


def _outside(rights: Rights, verb: str, what: str) -> str:
    return f"{what} is not within the {'ranges' if rights.user else 'prefixes'} that {rights.subject} may {verb}"


def _show(key: bytes, history: History | None) -> str:
    text = repr(key[:_SHOWN_BYTES_MAX]) + ("..." if len(key) > _SHOWN_BYTES_MAX else "")
    # Sessions record the reason, so it keeps its earlier form while a replica may run an earlier release.
    return text if history is not None and history.feature_level < LEVEL_8 else text.removeprefix("b")
