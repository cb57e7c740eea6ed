"""Interface of the checker's sequential specifications (models), and the register models.

A model splits a history into *parts* that can be checked independently. Linearizability is local: a history of many
objects is linearizable if each object's history is. A part holds its operations as *entries* and defines its object's
sequential behaviour: `Part.step` returns the state after an entry, or None if the entry is impossible. An entry is
*certain* if it must have taken effect, and *uncertain* if its outcome is unknown.

To add a model, subclass `Model` and `Part`, and pass an instance to `replica.verification.check`. Built-in models are
listed in `MODELS`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, ClassVar, Final, TypeAlias, TypeVar

import msgspec

from .history import History, HistoryError, Operation
from .verdict import Violation

State: TypeAlias = Hashable
Place: TypeAlias = tuple[int, int]
"""A position in revision order: the revision, then 0 for the operation that created it or 1 for an observer."""

NEVER: Final = 1 << 60
"""The end rank of an operation with an unknown outcome."""


class Entry:
    """An operation, prepared for the search."""

    __slots__ = ("action", "answer", "begin", "certain", "end", "floor", "hint", "operation", "passive", "place")

    def __init__(
        self,
        operation: Operation,
        action: Any,
        answer: Any,
        *,
        begin: int,
        end: int,
        certain: bool,
        passive: bool = False,
        place: Place | None = None,
        floor: int = 0,
    ) -> None:
        self.operation = operation
        self.action = action
        """The request, as parsed by the model. Hashable."""
        self.answer = answer
        """The result; None if the outcome is unknown."""
        self.begin = begin
        """Rank of the invocation among all invocations and outcomes. An entry precedes another if its ``end`` is below
        the other's ``begin``.
        """
        self.end = end
        self.certain = certain
        """True if it must take effect; otherwise it may."""
        self.passive = passive
        """True if its result shows that it changed nothing, whatever the state."""
        self.place = place
        self.floor = floor
        """The lowest revision at which an uncertain entry can have taken effect."""
        self.hint: tuple[str, Place] | None = None
        """Without a ``place``: a key, and the probable position in its order. It only guides the search."""


class Part(ABC):
    """Operations that must be checked together, and the sequential behaviour of their object."""

    label: str
    initial: State
    entries: Sequence[Entry]
    """In order of invocation. If all certain entries have a ``place``, the search follows that order."""
    indexed: bool = False
    """True if `needs` and `gives` are valid. They save the search from trying every uncertain entry everywhere."""

    blank: Hashable = None
    """The value of `needs` for an entry that requires the initial state; None if there is no such value."""

    @abstractmethod
    def step(self, state: Any, entry: Entry) -> State | None:
        """Return the state after ``entry``, or None if its result is impossible in ``state``. States are never None."""

    def effects(self, state: Any, entry: Entry, ahead: Entry) -> Iterable[State]:
        """Return the states that an uncertain entry may produce before the certain entry ``ahead``."""
        after = self.step(state, entry)
        return () if after is None else (after,)

    def touched(self, entry: Entry) -> frozenset[str]:
        """Return the keys that ``entry`` reads or writes, in a part with several keys."""
        return frozenset()

    def near(self, entry: Entry) -> Sequence[Entry]:
        """Return the entries that share data with ``entry``, for reporting a violation."""
        return self.entries

    def with_entries(self, entries: Sequence[Entry]) -> Part:
        """Return the same part with different entries, more of which are certain."""
        raise NotImplementedError(f"{type(self).__name__} has no revision order")

    def needs(self, entry: Entry) -> Hashable:
        """Return the value that the certain ``entry`` requires the object to hold; None if any will do."""
        return None

    def gives(self, entry: Entry) -> Hashable:
        """Return the value that the uncertain ``entry`` writes. It is tried only before an entry that needs it."""
        return None

    @abstractmethod
    def explain(self, state: Any, entry: Entry) -> str:
        """Explain why the result of ``entry`` is impossible in ``state``."""


Step: TypeAlias = tuple[Entry, State]
"""An entry that was linearized, and the state after it."""


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """A history that a model has prepared for checking."""

    parts: Sequence[Part]
    operations: int
    uncertain: int
    unchecked: Mapping[str, int] = {}
    precheck: Callable[[bool], PrecheckResult] | None = None
    """Checks to run before any search. If its argument is True, it may also decide whole parts."""
    conflict: Callable[[Sequence[Sequence[Step]]], str | None] | None = None
    """Given the linearizations of all searched parts, returns why they are incompatible, or None."""


class PrecheckResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the checks that precede the search."""

    violation: Violation | None = None
    parts: Sequence[Part] = ()
    """The parts that still need a search."""


class Model(ABC):
    """A sequential specification of the operations in a history."""

    name: ClassVar[str]
    summary: ClassVar[str]

    @abstractmethod
    def prepare(self, history: History) -> Case:
        """Parse and partition a history. Raises `HistoryError` for anything that the model does not support."""


def spans_of(history: History) -> list[tuple[int, int]]:
    """Return each operation's invocation and completion ranks. An unknown outcome ends at `NEVER`."""
    moments: list[tuple[float, int, int, bool]] = []
    for index, operation in enumerate(history.operations):
        moments.append((operation.invoked, operation.invoked_line, index, False))
        if operation.outcome == "ok" and operation.completed is not None:
            moments.append((operation.completed, operation.completed_line, index, True))
    moments.sort()
    begins = [0] * len(history.operations)
    ends = [NEVER] * len(history.operations)
    for rank, (_, _, index, ends_here) in enumerate(moments):
        (ends if ends_here else begins)[index] = rank
    return list(zip(begins, ends, strict=True))


Shape = TypeVar("Shape")


def convert(value: Any, shape: type[Shape], line: int, what: str) -> Shape:
    """Parse arguments or a result as ``shape``. Raises `HistoryError`."""
    try:
        return msgspec.convert(value, shape)
    except (msgspec.ValidationError, ValueError) as error:
        raise HistoryError(line, f"{what}: {error}") from None


def unknown_operation(operation: Operation, model: str, known: Iterable[str]) -> HistoryError:
    """Return the error for an operation that a model does not have."""
    return HistoryError(
        operation.invoked_line,
        f"the model {model!r} has no operation {operation.operation!r}; it has: {', '.join(sorted(known))}",
    )


# --------------------------------------------------------------------------------------------------------- registers

Value: TypeAlias = str | int | None


class Read(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Arguments of ``read``."""


class Write(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Arguments of ``write``."""

    value: Value


class CompareAndSet(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, rename={"expected": "from", "value": "to"}
):
    """Arguments of ``cas``: set to ``value`` if it is ``expected``."""

    expected: Value
    value: Value


class ReadAnswer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Result of ``read``; null before the first write."""

    value: Value


class WriteAnswer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Result of ``write``."""


class SwapAnswer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Result of ``cas``."""

    succeeded: bool


_REGISTER: Final[dict[str, tuple[type, type]]] = {"read": (Read, ReadAnswer), "write": (Write, WriteAnswer)}
_SWAPS: Final[dict[str, tuple[type, type]]] = _REGISTER | {"cas": (CompareAndSet, SwapAnswer)}


class RegisterPart(Part):
    """One register. Its state is a 1-tuple, so that null is a valid value."""

    initial: State = (None,)
    blank = (None,)

    def __init__(self, label: str, entries: list[Entry]) -> None:
        self.label = label
        sensitive = _is_sensitive(entries)
        self.entries = _relevant(entries, sensitive=sensitive)
        self.indexed = not sensitive

    def step(self, state: tuple[Value], entry: Entry) -> State | None:
        action: Read | Write | CompareAndSet = entry.action
        answer: Any = entry.answer
        if isinstance(action, Write):
            return (action.value,)
        if isinstance(action, Read):
            return state if answer is None or answer.value == state[0] else None
        succeeded = action.expected == state[0]
        if answer is not None and answer.succeeded != succeeded:
            return None
        return (action.value,) if succeeded else state

    def needs(self, entry: Entry) -> Hashable:
        if isinstance(entry.action, Write):
            return None
        return (entry.answer.value if isinstance(entry.action, Read) else entry.action.expected,)

    def gives(self, entry: Entry) -> Hashable:
        return (entry.action.value,)

    def explain(self, state: tuple[Value], entry: Entry) -> str:
        action = entry.action
        held = "nothing" if state[0] is None else repr(state[0])
        if isinstance(action, Read):
            return f"it read {entry.answer.value!r}, but the register held {held}"
        if isinstance(action, CompareAndSet):
            outcome = "succeeded" if entry.answer.succeeded else "failed"
            return f"comparing with {action.expected!r} {outcome}, but the register held {held}"
        return "a write is always possible"


def _is_sensitive(entries: list[Entry]) -> bool:
    """Return True if some compare-and-set could owe its outcome to *any* other value."""
    return any(
        isinstance(entry.action, CompareAndSet) and (entry.answer is None or not entry.answer.succeeded)
        for entry in entries
    )


def _relevant(entries: list[Entry], *, sensitive: bool) -> list[Entry]:
    """Drop the uncertain entries that cannot affect a certain one.

    A write whose value no operation observed can be removed from any linearization.
    """
    found: set[Value] = set()
    for entry in entries:
        if isinstance(entry.action, CompareAndSet):
            found.add(entry.action.expected)
        elif isinstance(entry.action, Read) and entry.answer is not None:
            found.add(entry.answer.value)
    return [
        entry
        for entry in entries
        if entry.certain or (not isinstance(entry.action, Read) and (sensitive or entry.action.value in found))
    ]


class RegisterModel(Model):
    """One read/write register per key."""

    name = "register"
    summary = "one register per key: read, write"
    operations: ClassVar[Mapping[str, tuple[type, type]]] = _REGISTER

    def prepare(self, history: History) -> Case:
        grouped: dict[str | None, list[Entry]] = defaultdict(list)
        unchecked: dict[str, int] = defaultdict(int)
        uncertain = 0
        for operation, (begin, end) in zip(history.operations, spans_of(history), strict=True):
            if operation.operation not in self.operations:
                raise unknown_operation(operation, self.name, self.operations)
            shape, answered = self.operations[operation.operation]
            action: Any = convert(operation.arguments, shape, operation.invoked_line, "arguments")
            if operation.outcome == "fail" or (operation.resolved and operation.revision is None):
                continue
            if operation.stale:
                if shape is not Read:
                    raise HistoryError(operation.invoked_line, "only a read can be stale")
                unchecked["stale"] += 1
                continue
            certain = operation.outcome == "ok" or (operation.resolved and shape is not Read)
            answer: Any = None
            if operation.outcome == "ok":
                answer = convert(operation.result, answered, operation.completed_line, "result")
            uncertain += not certain
            passive = isinstance(action, Read) or (isinstance(answer, SwapAnswer) and not answer.succeeded)
            grouped[operation.key].append(
                Entry(operation, action, answer, begin=begin, end=end, certain=certain, passive=passive)
            )
        parts = [
            RegisterPart("the register" if key is None else f"key {key!r}", entries) for key, entries in grouped.items()
        ]
        operations = sum(map(len, grouped.values()))
        return Case(parts=parts, operations=operations, uncertain=uncertain, unchecked=unchecked)


class SwapRegisterModel(RegisterModel):
    """One register with compare-and-set per key."""

    name = "cas-register"
    summary = "one register with compare-and-set per key: read, write, cas"
    operations = _SWAPS
