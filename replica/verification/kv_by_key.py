"""The checker's ``kv-by-key`` model: a key-value store in which each key has its own revision counter.

Protocols that order by object have no store-wide revision. A key's revisions count its writes and deletions from 1, so
its history is a ``kv`` history of a one-key store and is checked as such, by revision order and without a search. If
two replicas apply a key's writes in different orders, the results of the writes reveal it, even without reads.

The history contains every change of a key, so each revision up to a reported one belongs to a recorded operation,
completed or not. More revisions than operations mean that one was executed twice.

Keys connected by a transaction or a range are checked together and by their values alone, because their revisions have
no common order. The revisions of single-key operations still guide the search.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from .history import History, Operation
from .key_facts import place_of
from .keyvalue import KeyValueModel, KeyValuePart, UnionFind
from .models import Case, Model, Part, PrecheckResult
from .operations import footprint_of, read_action
from .verdict import Violation

ORDER_FIELDS: Final = frozenset({"revision", "create", "mod", "version"})
"""Result fields that depend on a key's order."""


class KeyedModel(Model):
    """A store with one revision counter per key."""

    name = "kv-by-key"
    summary = "the store with one revision counter per key"

    def prepare(self, history: History) -> Case:
        cases, alone = _cases(history)
        unchecked: dict[str, int] = defaultdict(int)
        for case in cases:
            for reason, count in case.unchecked.items():
                unchecked[reason] += count

        def precheck(replay: bool) -> PrecheckResult:
            left: list[Part] = []
            for case, is_alone in zip(cases, alone, strict=True):
                result = case.precheck(replay) if case.precheck is not None else PrecheckResult(parts=case.parts)
                violation = result.violation or (_check_revision_count(case) if is_alone else None)
                if violation is not None:
                    return PrecheckResult(violation=violation)
                left += result.parts
            return PrecheckResult(parts=left)

        return Case(
            parts=[part for case in cases for part in case.parts],
            operations=sum(case.operations for case in cases),
            uncertain=sum(case.uncertain for case in cases),
            unchecked=unchecked,
            precheck=precheck,
        )


def _cases(history: History) -> tuple[list[Case], list[bool]]:
    """Return one case per unconnected key and one for all other keys, with flags that mark the former."""
    footprints = []
    for operation in history.operations:
        if operation.key is not None:
            footprints.append([operation.key])
            continue
        keys, intervals = footprint_of(read_action(operation))
        if intervals:
            whole = _prepare(history, map(_strip_order, history.operations))
            _add_hints(whole, history)
            return [whole], [False]
        footprints.append(keys)
    sets = UnionFind({key for keys in footprints for key in keys})
    connected = set()
    for operation, keys in zip(history.operations, footprints, strict=True):
        for key in keys[1:]:
            sets.join(keys[0], key)
        if operation.key is None:
            connected.update(keys[:1])
    together = {sets.root(key) for key in connected}
    by_key: dict[str, list[Operation]] = defaultdict(list)
    others: list[Operation] = []
    for operation, keys in zip(history.operations, footprints, strict=True):
        if keys and sets.root(keys[0]) not in together:
            by_key[keys[0]].append(operation)
        else:
            others.append(_strip_order(operation))
    cases = [_prepare(history, operations) for operations in by_key.values()]
    alone = [True] * len(cases)
    if others:
        cases.append(_prepare(history, others))
        _add_hints(cases[-1], history)
        alone.append(False)
    return cases, alone


def _add_hints(case: Case, history: History) -> None:
    """Use the revisions of single-key operations as hints. A transaction reports them in its nested results."""
    results = {operation.id: operation.result for operation in history.operations}
    for part in case.parts:
        if isinstance(part, KeyValuePart):
            for entry in part.entries:
                key = part.keys[0] if len(part.keys) == 1 else entry.operation.key
                if key is None:
                    continue
                match results[entry.operation.id]:
                    case {"results": [*_, {"revision": int(revision)}]} | {"revision": int(revision)} if revision:
                        entry.hint = key, (revision, int(entry.passive))


def _prepare(history: History, operations: Any) -> Case:
    return KeyValueModel().prepare(msgspec.structs.replace(history, operations=tuple(operations)))


def _strip_order(operation: Operation) -> Operation:
    """Return the operation without the result fields that depend on a key's order."""
    return msgspec.structs.replace(operation, result=_without_order(operation.result))


def _without_order(result: Any) -> Any:
    if isinstance(result, Mapping):
        return {name: _without_order(value) for name, value in result.items() if name not in ORDER_FIELDS}
    if isinstance(result, Sequence) and not isinstance(result, str):
        return [_without_order(each) for each in result]
    return result


def _check_revision_count(case: Case) -> Violation | None:
    """Return a violation if a key has more revisions than operations that could have created them."""
    for part in case.parts:
        uncertain = sorted(entry.begin for entry in part.entries if not entry.certain)
        claimed = 0
        latest = 0
        for entry in sorted((entry for entry in part.entries if entry.place is not None), key=place_of):
            assert entry.place is not None
            revision, seen = entry.place
            if not seen and revision > latest:
                claimed += 1
                latest = revision
            missing = revision - claimed
            if missing > bisect_left(uncertain, entry.end):
                return Violation(
                    where=part.label,
                    reason=f"{entry.operation} was answered at revision {revision} of its key, but only "
                    f"{claimed + bisect_left(uncertain, entry.end)} operations can have changed it by then: the other "
                    "revisions have no writer, or an operation was executed more than once",
                    stuck=entry.operation.id,
                    prefix=(),
                    concerned=tuple(each.operation.id for each in part.near(entry)),
                )
    return None
