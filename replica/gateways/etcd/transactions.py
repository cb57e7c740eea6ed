"""etcd's transactions on the store's.

Theory of operation
-------------------
etcd's transactions nest, compare whole intervals, and read in between what they write. The store's have conditions on
keys and two flat branches. What is decided by the log is therefore only what must be: the conditions, and the writes of
the branches. Everything that a transaction reads is read afterwards from the history
(`replica.gateways.etcd.transaction_responses`).

Where conditions are more than the store has (`is_native` says no), the branch is chosen here, by this replica's state
at some revision, and the writes are proposed under the condition that nothing has changed since that the choice
depended on. If something has, it begins anew: somebody else got through meanwhile, so all together never stand still.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

from replica.kv import operations as kv
from replica.kv.features import guard_end
from replica.kv.history import History
from replica.kv.operations import KEY_BYTES_MAX, SYSTEM_PREFIX, TRANSACTION_OPERATIONS_MAX, KeyValue
from replica.kv.steps import Steps
from replica.rpc import RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .range_reads import KeySet
from .ranges import Interval, from_etcd_revision, interval_of, resolve_revision, to_etcd_revision

__all__ = ["Writes", "check_put", "check_transaction", "choose_path", "is_native", "leaves_of", "to_native"]

OPERATIONS_MAX: Final = 128
"""Comparisons, and operations of a branch, in one transaction: etcd's default."""

ALL_MAX: Final = 1024
"""Comparisons and operations of one transaction, with those of all others within it. etcd has no such bound, and what a
few levels can hold within the size of a request would keep a replica busy for minutes."""

Path: TypeAlias = Sequence[bool]
"""Which branch is taken, transaction by transaction, each before those within it."""

Leaf: TypeAlias = pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest

# ------------------------------------------------------------------------------------------------------------ checking


def check_put(request: pb.PutRequest) -> None:
    """Raises `RpcError` for a put that makes no sense, wherever it stands."""
    key = request.key  # each look at it makes a copy
    if not key:
        raise errors.EMPTY_KEY.error()
    if request.ignore_value and request.value:
        raise errors.VALUE_PROVIDED.error()
    if request.ignore_lease and request.lease:
        raise errors.LEASE_PROVIDED.error()
    if len(key) > KEY_BYTES_MAX:
        raise RpcError(
            Status.INVALID_ARGUMENT,
            f"synod: a key has at most {KEY_BYTES_MAX} bytes, this one has {len(key)}; nothing was changed",
        )
    if key.startswith(SYSTEM_PREFIX):
        raise RpcError(Status.INVALID_ARGUMENT, "synod: the key belongs to the system; nothing was changed")
    if request.lease < 0:
        raise errors.LEASE_NOT_FOUND.error()


def check_transaction(request: pb.TxnRequest) -> None:
    """Raises `RpcError` for what is wrong with a transaction whatever the store holds."""
    if _checked(request, OPERATIONS_MAX) > ALL_MAX:
        raise errors.TOO_MANY_OPERATIONS.error()
    _written(request.success)
    _written(request.failure)


def _checked(request: pb.TxnRequest, room: int) -> int:
    """Look at each comparison and operation by itself, and count them. ``room`` is for operations."""
    size = max(len(request.compare), len(request.success), len(request.failure))
    if size > room:
        raise errors.TOO_MANY_OPERATIONS.error()
    if not all(compare.key for compare in request.compare):
        raise errors.EMPTY_KEY.error()
    count = len(request.compare) + len(request.success) + len(request.failure)
    for operation in (*request.success, *request.failure):
        match operation.WhichOneof("request"):
            case "request_put":
                check_put(operation.request_put)
            case "request_range":
                if not operation.request_range.key:
                    raise errors.EMPTY_KEY.error()
            case "request_delete_range":
                if not operation.request_delete_range.key:
                    raise errors.EMPTY_KEY.error()
            case "request_txn":
                count += _checked(operation.request_txn, room - size)
            case _:
                raise errors.KEY_NOT_FOUND.error()
    return count


def _written(branch: Sequence[pb.RequestOp]) -> tuple[set[bytes], list[Interval]]:
    """The keys that a branch may put and the intervals that it may delete. Raises `RpcError` when a key would be
    written twice."""
    deleted = [
        interval_of(operation.request_delete_range.key, operation.request_delete_range.range_end)
        for operation in branch
        if operation.HasField("request_delete_range")
    ]
    put: set[bytes] = set()

    def add(keys: set[bytes], *, beside: set[bytes] = frozenset()) -> None:  # type: ignore[assignment]
        if any((key in put and key not in beside) or any(each.holds(key) for each in deleted) for key in keys):
            raise errors.DUPLICATE_KEY.error()
        put.update(keys)

    for operation in branch:
        if operation.HasField("request_txn"):
            puts, deletions = _written(operation.request_txn.success)
            other_puts, other_deletions = _written(operation.request_txn.failure)
            add(puts)
            add(other_puts, beside=puts)  # only one of the two will be done
            deleted += deletions + other_deletions
    for operation in branch:
        if operation.HasField("request_put"):
            add({operation.request_put.key})
    return put, deleted


# ------------------------------------------------------------------------------------------------------------ choosing

_RELATIONS: Final = {
    pb.Compare.EQUAL: "=",
    pb.Compare.NOT_EQUAL: "!=",
    pb.Compare.LESS: "<",
    pb.Compare.GREATER: ">",
}


def is_native(request: pb.TxnRequest) -> bool:
    """Can the store itself decide which branch it is?"""
    return (
        len(request.compare) + len(request.success) + len(request.failure) <= TRANSACTION_OPERATIONS_MAX // 2
        and all(
            not compare.range_end and compare.target != pb.Compare.LEASE and compare.result in _RELATIONS
            for compare in request.compare
        )
        and all(
            not operation.HasField("request_txn")
            and not (operation.request_put.ignore_value or operation.request_put.ignore_lease)
            and operation.request_range.revision >= 0
            for operation in (*request.success, *request.failure)
        )
    )


def conditions_of(compare: pb.Compare) -> Iterator[kv.Condition]:
    """A comparison of one key as the store has it."""
    relation = _RELATIONS[compare.result]
    match compare.target:
        case pb.Compare.VALUE:
            if relation == "!=":
                # To the store a key that is not there has another value than any; to etcd it has none to compare.
                yield kv.Compare(compare.key, "exists", "=", 1)
            yield kv.Compare(compare.key, "value", relation, compare.value)  # type: ignore[arg-type]
        case pb.Compare.VERSION:
            yield kv.Compare(compare.key, "version", relation, compare.version)  # type: ignore[arg-type]
        case pb.Compare.CREATE:
            yield kv.Compare(compare.key, "create", relation, _operand(relation, compare.create_revision))  # type: ignore[arg-type]
        case _:
            yield kv.Compare(compare.key, "mod", relation, _operand(relation, compare.mod_revision))  # type: ignore[arg-type]


def _operand(relation: str, revision: int) -> int:
    """What a revision of the store has to be compared with instead. 0 is that of a key which is not there, and 1 that
    of none."""
    if revision <= 0 or (revision == 1 and relation == "<"):
        return revision
    if revision == 1 and relation in {"=", "!="}:
        return -1
    return from_etcd_revision(revision)


def choose_path(history: History, request: pb.TxnRequest, revision: int) -> Steps[list[bool]]:
    """The path that a transaction takes at a revision: all is compared before anything is done. Raises `Compacted`."""
    holds = True
    for compare in request.compare:
        holds = holds and (yield from _holds(history, compare, revision))
    path = [holds]
    for operation in request.success if holds else request.failure:
        if operation.HasField("request_txn"):
            path += yield from choose_path(history, operation.request_txn, revision)
    return path


def _holds(history: History, compare: pb.Compare, revision: int) -> Steps[bool]:
    """Whether the comparison holds for every key of its interval, or for an absent key if there is none."""
    holds: bool | None = None

    def take(items: list[KeyValue]) -> bool:
        nonlocal holds
        holds = all(_stands(compare, each) for each in items)
        return holds

    yield from KeySet(history, interval_of(compare.key, compare.range_end), revision).read(take)
    if holds is None:
        return compare.target != pb.Compare.VALUE and _stands(compare, KeyValue(b"", b"", 0, 0, 0))
    return holds


def _stands(compare: pb.Compare, found: KeyValue) -> bool:
    """Does one key stand in the relation that is asked for?"""
    actual: bytes | int
    operand: bytes | int
    match compare.target:
        case pb.Compare.VALUE:
            actual, operand = found.value, compare.value
        case pb.Compare.VERSION:
            actual, operand = found.version, compare.version
        case pb.Compare.CREATE:
            actual, operand = to_etcd_revision(found.create_revision), compare.create_revision
        case pb.Compare.MOD:
            actual, operand = to_etcd_revision(found.mod_revision), compare.mod_revision
        case pb.Compare.LEASE:
            actual, operand = found.lease, compare.lease
        case _:
            actual = operand = 0
    match compare.result:
        case pb.Compare.EQUAL:
            return actual == operand
        case pb.Compare.NOT_EQUAL:
            return actual != operand
        case pb.Compare.LESS:
            return actual < operand  # type: ignore[operator]
        case pb.Compare.GREATER:
            return actual > operand  # type: ignore[operator]
        case _:
            return True


def leaves_of(request: pb.TxnRequest, path: Iterator[bool]) -> Iterator[Leaf]:
    """The operations on a path, in order."""
    for operation in request.success if next(path) else request.failure:
        match operation.WhichOneof("request"):
            case "request_txn":
                yield from leaves_of(operation.request_txn, path)
            case "request_range":
                yield operation.request_range
            case "request_put":
                yield operation.request_put
            case _:
                yield operation.request_delete_range


# ------------------------------------------------------------------------------------------------------------- writing


class Writes(NamedTuple):
    """What a path changes, and what its choice depends on."""

    operations: tuple[kv.Simple, ...]
    guards: tuple[kv.Condition, ...] = ()


def write_of(leaf: Leaf) -> kv.Simple | None:
    """What an operation changes; None for one that reads, or can't change anything."""
    if isinstance(leaf, pb.PutRequest):
        return kv.Put(leaf.key, leaf.value, leaf.lease)
    if isinstance(leaf, pb.DeleteRangeRequest):
        interval = interval_of(leaf.key, leaf.range_end)
        if interval.empty:
            return None
        return kv.Delete(leaf.key) if interval.single else kv.DeleteRange(*interval.bounds())
    return None


def to_native(request: pb.TxnRequest) -> kv.Transaction:
    """A transaction for which `is_native` says yes."""

    def branch(operations: Sequence[pb.RequestOp]) -> tuple[kv.Simple, ...]:
        done: list[kv.Simple] = []
        reads: list[kv.Simple] = []
        for leaf in leaves_of(pb.TxnRequest(success=operations), iter([True])):
            if isinstance(leaf, pb.RangeRequest) and leaf.revision > 0:
                # A revision that cannot be read makes the whole transaction fail, if nothing else does.
                reads.append(kv.Get(b"\x00", from_etcd_revision(leaf.revision)))
            elif (write := write_of(leaf)) is not None:
                done.append(write)
        return (*done, *reads)

    return kv.Transaction(
        tuple(condition for compare in request.compare for condition in conditions_of(compare)),
        branch(request.success),
        branch(request.failure),
    )


def plan_writes(history: History, request: pb.TxnRequest, path: Path, revision: int, unknown: Container[int]) -> Writes:
    """The writes on a path that was chosen at ``revision``. Raises `RpcError` where etcd would refuse one of them.

    ``unknown``: leases that there are not.
    """
    guards = [
        _unchanged(interval_of(compare.key, compare.range_end), revision) for compare in _compared(request, iter(path))
    ]
    operations: list[kv.Simple] = []
    for leaf in leaves_of(request, iter(path)):
        write = write_of(leaf)
        if isinstance(leaf, pb.PutRequest):
            if leaf.ignore_value or leaf.ignore_lease:
                write = resolve_put(history, leaf, revision)
                guards.append(_unchanged(interval_of(leaf.key, b""), revision))
            if leaf.lease in unknown:
                raise errors.LEASE_NOT_FOUND.error()
        if write is not None:
            operations.append(write)
    check_reads(history, request, path)
    guards = list(dict.fromkeys(guards))
    if len(guards) + len(operations) > TRANSACTION_OPERATIONS_MAX:
        raise errors.TOO_MANY_OPERATIONS.error()
    return Writes(tuple(operations), tuple(guards))


def check_reads(history: History, request: pb.TxnRequest, path: Path) -> None:
    """Raises `RpcError` when a revision that is to be read on the way is gone or has not come."""
    for leaf in leaves_of(request, iter(path)):
        if isinstance(leaf, pb.RangeRequest):
            resolve_revision(history, leaf.revision)
            if leaf.revision < (-1 if not history.compacted else 0):
                raise errors.COMPACTED.error()  # alone, such a revision is the present one


def _compared(request: pb.TxnRequest, path: Iterator[bool]) -> Iterator[pb.Compare]:
    """Everything that was compared on the way."""
    yield from request.compare
    for operation in request.success if next(path) else request.failure:
        if operation.HasField("request_txn"):
            yield from _compared(operation.request_txn, path)


def resolve_put(history: History, request: pb.PutRequest, revision: int) -> kv.Put:
    """A put that keeps the value or the lease that the key has. Raises `RpcError` when there is no key."""
    found = history.at(request.key, revision)
    if found is None:
        raise errors.KEY_NOT_FOUND.error()
    return kv.Put(
        request.key,
        found.value if request.ignore_value else request.value,
        found.lease if request.ignore_lease else request.lease,
    )


def _unchanged(interval: Interval, revision: int) -> kv.Unchanged:
    first, last = interval.bounds()
    return kv.Unchanged(first, guard_end(last), revision)
