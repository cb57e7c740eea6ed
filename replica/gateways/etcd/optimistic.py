"""Runs an etcd transaction with Synod's flat `Transaction`, where the state machine cannot choose its branches.

That is below feature level 8, and for comparisons beyond `COMPARED_KEYS_MAX`. A transaction that has one fork and
compares single keys converts directly (`to_flat`). For any other, the gateway chooses the branches at a revision of its
own state, and proposes the writes with *guards*: conditions that the compared keys are unchanged.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import NamedTuple

from replica.kv import operations as kv
from replica.kv.branches import Outcomes, blocks_taken
from replica.kv.features import guard_end
from replica.kv.history import History
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX

from . import errors


class Writes(NamedTuple):
    """The writes of the chosen branches, and the guards under which that choice remains valid."""

    operations: tuple[kv.Simple, ...]
    guards: tuple[kv.Condition, ...] = ()


def to_flat(transaction: kv.NestedTransaction) -> kv.Transaction | None:
    """Return the equivalent flat transaction, or None if there is none."""
    root, *nested = transaction.forks
    if nested or any(each.last is not None or each.target == "lease" for each in root.conditions):
        return None
    conditions = [flat for each in root.conditions for flat in to_flat_conditions(each)]
    branches: dict[bool, list[kv.Simple]] = {True: [], False: []}
    for block in transaction.blocks:
        writes = [write for write in block.writes if not isinstance(write, kv.Update)]
        if len(writes) < len(block.writes) or any(revision <= 0 for revision in block.read_revisions):
            return None
        # A placeholder read, so that an unreadable revision fails the whole transaction.
        branches[block.on_success] += [*writes, *(kv.Get(b"\x00", revision) for revision in block.read_revisions)]
    if len(conditions) + len(branches[True]) + len(branches[False]) > TRANSACTION_OPERATIONS_MAX:
        return None
    return kv.Transaction(tuple(conditions), tuple(branches[True]), tuple(branches[False]))


def to_flat_conditions(condition: kv.CompareAll) -> Iterator[kv.Compare]:
    """Convert a comparison of one key."""
    assert condition.target != "lease"
    if condition.target == "value" and condition.relation == "!=":
        # For `Compare` a missing key differs from every value. In etcd every value comparison on it fails.
        yield kv.Compare(condition.first, "exists", "=", 1)
    yield kv.Compare(condition.first, condition.target, condition.relation, condition.operand)


def plan_writes(
    history: History, transaction: kv.NestedTransaction, outcomes: Outcomes, revision: int, unknown: Container[int]
) -> Writes:
    """Return the guarded writes of branches that were chosen at ``revision``.

    Raises `RpcError` where etcd would reject one. ``unknown`` are the leases that do not exist.
    """
    reached = (fork for fork, outcome in zip(transaction.forks, outcomes, strict=True) if outcome is not None)
    intervals = [condition.interval for fork in reached for condition in fork.conditions]
    operations: list[kv.Simple] = []
    for write in (write for block in blocks_taken(transaction, outcomes) for write in block.writes):
        if not isinstance(write, kv.Update):
            operations.append(write)
        elif (found := history.at(write.key, revision)) is None:
            raise errors.KEY_NOT_FOUND.error()
        else:
            operations.append(write.to_put(found))
            intervals.append((write.key, write.key + b"\x00"))
        if isinstance(write, kv.Put | kv.Update) and write.lease in unknown:
            raise errors.LEASE_NOT_FOUND.error()
    check_reads(history, transaction, outcomes)
    guards = tuple(kv.Unchanged(first, guard_end(last), revision) for first, last in dict.fromkeys(intervals))
    if len(guards) + len(operations) > TRANSACTION_OPERATIONS_MAX:
        raise errors.TOO_MANY_OPERATIONS.error()
    return Writes(tuple(operations), guards)


def check_reads(history: History, transaction: kv.NestedTransaction, outcomes: Outcomes) -> None:
    """Raise `RpcError` if a read in the chosen branches is at a compacted or future revision."""
    for block in blocks_taken(transaction, outcomes):
        for revision in block.read_revisions:
            if revision > history.revision:
                raise errors.FUTURE_REVISION.error()
            if revision < history.compacted:
                raise errors.COMPACTED.error()
