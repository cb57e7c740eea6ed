"""Parses an etcd transaction: validates it, and translates it to a `NestedTransaction`, in one pass.

Only the comparisons and the writes go through the log. The reads are served afterwards from the history
(`replica.gateways.etcd.transaction_responses`), which walks the parsed tree and not the request.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Literal, NamedTuple, TypeAlias

from replica.kv import operations as kv
from replica.kv.branches import Outcomes
from replica.kv.operations import KEY_BYTES_MAX, NESTED_PARTS_MAX, SYSTEM_PREFIX
from replica.node.telemetry.lag import describe_keys
from replica.rpc import RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .ranges import Interval, from_etcd_revision, interval_of

OPERATIONS_MAX: Final = 128
"""Comparisons, and operations of a branch, in one transaction: etcd's default.

etcd does not limit the total with nested transactions, but a few levels of them could keep a replica busy for minutes.
So `NESTED_PARTS_MAX` applies too.
"""

Leaf: TypeAlias = kv.Put | pb.PutRequest | pb.RangeRequest | pb.DeleteRangeRequest
"""A `kv.Put` stands for a put without options, whose response is only the revision."""

Write: TypeAlias = kv.Put | kv.Update | kv.Delete | kv.DeleteRange


class Node(NamedTuple):
    """A transaction's branches, and the index of its fork."""

    fork: int
    success: list[Leaf | Node]
    failure: list[Leaf | Node]

    def leaves(self, outcomes: Outcomes) -> Iterator[Leaf]:
        """Yield the operations of the chosen branches, in order."""
        for step in self.success if outcomes[self.fork] else self.failure:
            if isinstance(step, Node):
                yield from step.leaves(outcomes)
            else:
                yield step


class ParsedTransaction:
    """A valid transaction. The constructor raises `RpcError` for one that is invalid regardless of the state."""

    def __init__(self, request: pb.TxnRequest) -> None:
        self.may_put = self.may_write = False
        self.read_intervals: list[Interval] = []
        """What the responses of any branch may show."""
        self.empty_deletions: list[kv.DeleteRange] = []
        """These need a permission, although they are no writes."""
        self._serializable: set[bool] = set()
        self._reading_branches: set[tuple[int, bool]] = set()
        self._forks: list[kv.Fork] = []
        self._blocks: list[kv.Block] = []
        self._parts = 0
        self.root = self._parse(request, OPERATIONS_MAX, 0, on_success=True)
        _write_set(self.root.success)
        _write_set(self.root.failure)
        self.native = kv.NestedTransaction(tuple(self._forks), tuple(self._blocks))

    @property
    def is_serializable(self) -> bool:
        """True if it has reads, and all of them allow a stale state."""
        return self._serializable == {True}

    def needs_history(self, outcomes: Outcomes) -> bool:
        """Return True if a response in the chosen branches contains more than the revision."""
        return any(outcomes[fork] is on_success for fork, on_success in self._reading_branches)

    def permissions(self) -> Iterator[kv.Simple]:
        """Yield Synod operations that need the same permissions as all branches together."""
        yield from self.native.accesses()
        yield from self.empty_deletions
        yield from (kv.Range(*interval.bounds()) for interval in self.read_intervals)

    def describe(self) -> str:
        """Name its first keys, for the log."""
        steps = (*self.root.success, *self.root.failure)[:3]
        return describe_keys("Txn", *(step.key for step in steps if not isinstance(step, Node)))

    def _parse(self, request: pb.TxnRequest, operations_max: int, parent: int, *, on_success: bool) -> Node:
        sizes = len(request.compare), len(request.success), len(request.failure)
        self._parts += sum(sizes)
        if max(sizes) > operations_max or self._parts > NESTED_PARTS_MAX:
            raise errors.TOO_MANY_OPERATIONS.error()
        fork, nested_max = len(self._forks), operations_max - max(sizes)
        self._forks.append(kv.Fork(parent, on_success, tuple(map(to_condition, request.compare))))
        success = self._parse_branch(request.success, nested_max, fork, on_success=True)
        return Node(fork, success, self._parse_branch(request.failure, nested_max, fork, on_success=False))

    def _parse_branch(
        self, operations: Sequence[pb.RequestOp], nested_max: int, fork: int, *, on_success: bool
    ) -> list[Leaf | Node]:
        steps: list[Leaf | Node] = []
        writes: list[Write] = []
        revisions: list[int] = []
        for operation in operations:
            match operation.WhichOneof("request"):
                case "request_put":
                    self.may_put = self.may_write = True
                    put = operation.request_put
                    writes.append(write := to_write(put))
                    steps.append(write if type(write) is kv.Put and not put.prev_kv else put)
                    if steps[-1] is put and put.prev_kv:
                        self.read_intervals.append(interval_of(write.key, b""))
                        self._reading_branches.add((fork, on_success))
                case "request_range":
                    revisions += self._parse_range(operation.request_range)
                    steps.append(operation.request_range)
                    self._reading_branches.add((fork, on_success))
                case "request_delete_range":
                    writes += self._parse_delete(operation.request_delete_range)
                    steps.append(operation.request_delete_range)
                    self._reading_branches.add((fork, on_success))
                case "request_txn":
                    self._add_block(kv.Block(fork, on_success, tuple(writes), tuple(revisions)))
                    writes, revisions = [], []
                    steps.append(self._parse(operation.request_txn, nested_max, fork, on_success=on_success))
                case _:
                    raise errors.KEY_NOT_FOUND.error()
        self._add_block(kv.Block(fork, on_success, tuple(writes), tuple(revisions)))
        return steps

    def _add_block(self, block: kv.Block) -> None:
        if block.writes or block.read_revisions:
            self._blocks.append(block)

    def _parse_range(self, request: pb.RangeRequest) -> list[int]:
        """Return the revision that must be readable, if the read names one."""
        self.read_intervals.append(_interval_of(request))
        self._serializable.add(request.serializable)
        if request.revision < 0:
            return [request.revision + 1]  # within a transaction, etcd allows only -1, and only before a compaction
        return [from_etcd_revision(request.revision)] if request.revision else []

    def _parse_delete(self, request: pb.DeleteRangeRequest) -> list[Write]:
        self.may_write = True
        interval = _interval_of(request)
        if request.prev_kv:
            self.read_intervals.append(interval)
        if interval.empty:
            self.empty_deletions.append(kv.DeleteRange(*interval.bounds()))
            return []
        return [kv.Delete(request.key) if interval.single else kv.DeleteRange(*interval.bounds())]


def to_write(request: pb.PutRequest, *, previous: bool = False) -> kv.Put | kv.Update:
    """Convert a put. Raises `RpcError` for an invalid one."""
    key, value, lease = request.key, request.value, request.lease  # each access makes a copy
    keeps_value, keeps_lease = request.ignore_value, request.ignore_lease
    if not key:
        raise errors.EMPTY_KEY.error()
    if keeps_value and value:
        raise errors.VALUE_PROVIDED.error()
    if keeps_lease and lease:
        raise errors.LEASE_PROVIDED.error()
    if len(key) > KEY_BYTES_MAX:
        raise RpcError(
            Status.INVALID_ARGUMENT,
            f"synod: a key has at most {KEY_BYTES_MAX} bytes, this one has {len(key)}; nothing was changed",
        )
    if key.startswith(SYSTEM_PREFIX):
        raise RpcError(Status.INVALID_ARGUMENT, "synod: the key belongs to the system; nothing was changed")
    if lease < 0:
        raise errors.LEASE_NOT_FOUND.error()
    if keeps_value or keeps_lease:
        return kv.Update(key, None if keeps_value else value, None if keeps_lease else lease)
    return kv.Put(key, value, lease, None, previous)


def _interval_of(request: pb.RangeRequest | pb.DeleteRangeRequest | pb.Compare) -> Interval:
    if not (key := request.key):
        raise errors.EMPTY_KEY.error()
    return interval_of(key, request.range_end)


def _write_set(branch: Sequence[Leaf | Node]) -> tuple[set[bytes], list[Interval]]:
    """Return the keys that a branch may put and the intervals it may delete. Raises `RpcError` if they overlap."""
    keys = [step.key for step in branch if type(step) is kv.Put]
    others = [step for step in branch if type(step) is not kv.Put] if len(keys) < len(branch) else []
    keys += [step.key for step in others if isinstance(step, pb.PutRequest)]
    deleted = [_interval_of(step) for step in others if isinstance(step, pb.DeleteRangeRequest)]
    put: set[bytes] = set()

    def add(added: Sequence[bytes]) -> None:
        expected = len(put) + len(added)
        put.update(added)
        if len(put) < expected or any(interval.contains(key) for interval in deleted for key in added):
            raise errors.DUPLICATE_KEY.error()

    for step in others:
        if isinstance(step, Node):
            (puts, deletions), (other_puts, other_deletions) = _write_set(step.success), _write_set(step.failure)
            add(list(puts | other_puts))  # only one of the two branches is executed
            deleted += deletions + other_deletions
    add(keys)
    return put, deleted


_RELATIONS: Final[dict[int, Literal["=", "!=", "<", ">"]]] = {
    pb.Compare.EQUAL: "=",
    pb.Compare.NOT_EQUAL: "!=",
    pb.Compare.LESS: "<",
    pb.Compare.GREATER: ">",
}


def to_condition(compare: pb.Compare) -> kv.CompareAll:
    """Convert a comparison. As in etcd, an unknown relation holds, and an unknown target is equal to anything."""
    interval, relation = _interval_of(compare), _RELATIONS.get(compare.result)
    first, last = (interval.first, None) if interval.single else interval.bounds()
    if relation is None:
        return kv.CompareAll(first, last, "exists", ">", 0 if compare.target == pb.Compare.VALUE else -1)
    match compare.target:
        case pb.Compare.MOD:
            return kv.CompareAll(first, last, "mod", relation, _operand(relation, compare.mod_revision))
        case pb.Compare.CREATE:
            return kv.CompareAll(first, last, "create", relation, _operand(relation, compare.create_revision))
        case pb.Compare.VERSION:
            return kv.CompareAll(first, last, "version", relation, compare.version)
        case pb.Compare.VALUE:
            return kv.CompareAll(first, last, "value", relation, compare.value)
        case pb.Compare.LEASE:
            return kv.CompareAll(first, last, "lease", relation, compare.lease)
        case _:
            return kv.CompareAll(first, last, "exists", ">", -1 if relation == "=" else 1)


def _operand(relation: str, revision: int) -> int:
    """Convert a revision operand to Synod's numbering. In etcd a missing key has revision 0, and no key has 1."""
    if revision <= 0 or (revision == 1 and relation == "<"):
        return revision
    if revision == 1 and relation in {"=", "!="}:
        return -1
    return from_etcd_revision(revision)
