"""Evaluates comparisons, and chooses the branches of a `NestedTransaction`.

The state machine does so when it applies one. A gateway does the same for a transaction that stays outside the log.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import TypeAlias

from . import ranges
from .history import History
from .operations import SYSTEM_PREFIX, Block, Compare, CompareAll, KeyValue, NestedTransaction
from .steps import COST_BYTES, Steps

Outcomes: TypeAlias = tuple[bool | None, ...]
"""For each fork, whether its conditions held; None if it was not reached."""


class ComparisonTooLarge(Exception):
    """The comparisons cover more than their budget."""


class BranchChooser:
    """The comparisons of one transaction, which all see one revision. The caller keeps that readable.

    Each compared key costs 1 of the budget, and 1 more for every `COST_BYTES` of its value. That does not depend on
    caches or on the size of pages, so all replicas exceed a budget at the same key.
    """

    def __init__(self, history: History, revision: int, budget: float = inf) -> None:
        self._history = history
        self._revision = revision
        self._budget = budget

    def choose(self, transaction: NestedTransaction) -> Steps[Outcomes]:
        """Return the outcome of each fork. Raises `ComparisonTooLarge`."""
        outcomes: list[bool | None] = []
        for fork in transaction.forks:
            if outcomes and outcomes[fork.parent] is not fork.on_success:
                outcomes.append(None)
                continue
            holds = True
            for condition in fork.conditions:
                holds = holds and (yield from self._holds(condition))
            outcomes.append(holds)
        return tuple(outcomes)

    def _holds(self, condition: CompareAll) -> Steps[bool]:
        history, revision, first = self._history, self._revision, condition.first
        if history.meter.step_due:
            yield history.meter.take()
        if condition.last is None:
            return self._compare(condition, None if first.startswith(SYSTEM_PREFIX) else history.at(first, revision))
        count = yield from ranges.count(history, first, condition.last, revision)
        if count > self._budget:
            raise ComparisonTooLarge
        if not count:
            return self._compare(condition, None)
        scan = ranges.Scan(history, first, condition.last, revision)
        while items := (yield from scan.items()):
            if not all(self._compare(condition, item) for item in items):
                return False
        return True

    def _compare(self, condition: CompareAll, item: KeyValue | None) -> bool:
        if item is None:
            return condition.target != "value" and compare(condition, None)
        self._budget -= 1 + len(item.value) // COST_BYTES
        if self._budget < 0:
            raise ComparisonTooLarge
        return compare(condition, item)


def blocks_taken(transaction: NestedTransaction, outcomes: Outcomes) -> Iterator[Block]:
    """Yield the blocks of the chosen branches, in order."""
    return (block for block in transaction.blocks if outcomes[block.fork] is block.on_success)


def compare(condition: Compare | CompareAll, item: KeyValue | None) -> bool:
    """Return True if the condition holds for the key's current item."""
    operand = condition.operand
    actual: bytes | int
    match condition.target:
        case "value":
            if item is None:
                return condition.relation == "!="
            actual = item.value
        case "version":
            actual = 0 if item is None else item.version
        case "create":
            actual = 0 if item is None else item.create_revision
        case "mod":
            actual = 0 if item is None else item.mod_revision
        case "lease":
            actual = 0 if item is None else item.lease
        case "exists":
            actual = 0 if item is None else 1
    match condition.relation:
        case "=":
            return actual == operand
        case "!=":
            return actual != operand
        case "<":
            return actual < operand  # type: ignore[operator]  # of one type: checked where it is constructed
        case ">":
            return actual > operand  # type: ignore[operator]
