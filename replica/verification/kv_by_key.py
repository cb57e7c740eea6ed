"""The model ``kv-by-key``: the store where revisions count the changes of each key by itself.

Protocols that order by object have no revision of the whole store. What they answer for one key counts that key's
writes and deletions from 1 on, so a history of one key is one of the model ``kv`` with a store of that key alone, and
is judged as such: by its witness, without a search. Two replicas that execute the writes of a key in different orders
show in the answers to the writes, whether anybody reads or not.

All that ever changed a key is in its history. So a revision below one that was reported belongs to an operation that is
there, answered or of unknown outcome; more revisions than operations mean that something was carried out twice.

Keys that a transaction or an interval connects are judged together, and by what was shown of values alone: their
revisions have no common order. Where transactions keep to one key, its revisions still show the search the way.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from .history import History, Operation
from .keyvalue import KeyValueModel, KeyValuePart, UnionFind
from .models import Case, Entry, Model, Part, PrecheckResult
from .operations import footprint_of, read_action
from .verdict import Violation

ORDER_FIELDS: Final = frozenset({"revision", "create", "mod", "version"})
"""Fields of results that count in the order of a key."""


class KeyedModel(Model):
    """Revisions count the changes of each key."""

    name = "kv-by-key"
    summary = "the store whose revisions count the changes of each key by itself"

    def prepare(self, history: History) -> Case:
        """As `Model.prepare`."""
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
    """A case for each key that stands alone, one for all others; and which of them are the former."""
    reaches = []
    for operation in history.operations:
        if operation.key is not None:
            reaches.append([operation.key])
            continue
        keys, intervals = footprint_of(read_action(operation))
        if intervals:
            return [_prepare(history, map(_strip_order, history.operations))], [False]
        reaches.append(keys)
    forest = UnionFind({key for keys in reaches for key in keys})
    connected = set()
    for operation, keys in zip(history.operations, reaches, strict=True):
        for key in keys[1:]:
            forest.join(keys[0], key)
        if operation.key is None:
            connected.update(keys[:1])
    together = {forest.root(key) for key in connected}
    by_key: dict[str, list[Operation]] = defaultdict(list)
    others: list[Operation] = []
    for operation, keys in zip(history.operations, reaches, strict=True):
        if keys and forest.root(keys[0]) not in together:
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
    """Note where the operations of a single key say that they stand. A transaction says so in its parts, if at all."""
    results = {operation.id: operation.result for operation in history.operations}
    for part in case.parts:
        if isinstance(part, KeyValuePart) and len(part.keys) == 1:
            for entry in part.entries:
                match results[entry.operation.id]:
                    case {"results": [*_, {"revision": int(revision)}]} | {"revision": int(revision)} if revision:
                        entry.hint = (revision, int(entry.passive))


def _prepare(history: History, operations: Any) -> Case:
    return KeyValueModel().prepare(msgspec.structs.replace(history, operations=tuple(operations)))


def _strip_order(operation: Operation) -> Operation:
    """The operation without what depends on the order of one key."""
    return msgspec.structs.replace(operation, result=_without_order(operation.result))


def _without_order(result: Any) -> Any:
    if isinstance(result, Mapping):
        return {name: _without_order(value) for name, value in result.items() if name not in ORDER_FIELDS}
    if isinstance(result, Sequence) and not isinstance(result, str):
        return [_without_order(each) for each in result]
    return result


def _check_revision_count(case: Case) -> Violation | None:
    """Has a key had more changes than there were operations that could have made them?"""
    for part in case.parts:
        unheard = sorted(entry.begin for entry in part.entries if not entry.certain)
        claimed = 0
        latest = 0
        for entry in sorted((entry for entry in part.entries if entry.place is not None), key=_place_of):
            assert entry.place is not None
            revision, seen = entry.place
            if not seen and revision > latest:
                claimed += 1
                latest = revision
            missing = revision - claimed
            if missing > bisect_left(unheard, entry.end):
                return Violation(
                    where=part.label,
                    reason=f"{entry.operation} was answered at revision {revision} of its key, but only "
                    f"{claimed + bisect_left(unheard, entry.end)} operations can have changed it by then: the rest was "
                    "made by nobody, or by operations that were carried out more than once",
                    stuck=entry.operation.id,
                    prefix=(),
                    concerned=tuple(each.operation.id for each in part.near(entry)),
                )
    return None


def _place_of(entry: Entry) -> Any:
    return entry.place
