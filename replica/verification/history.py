"""History file format: client invocations and their outcomes as JSON Lines, with a recorder.

A history consists of a header, events and an end marker:

    {"type":"header","format":"synod-history","version":1,"model":"register"}
    {"type":"invoke","id":1,"client":"a","operation":"write","key":"x","arguments":{"value":"1"},"time":0.5}
    {"type":"ok","id":1,"time":0.6,"result":{}}
    {"type":"end","events":2}

Rules
-----

* An operation is an ``invoke`` and at most one outcome with the same ``id``: ``ok`` (it took effect and returned this
  result), ``fail`` (it has *not* taken effect, never will, and reveals nothing about the state) or ``unknown`` (it may
  take effect at any time after its invocation, or never). A missing outcome means unknown. A refusal that depends on
  the state, such as a failed condition, is an ``ok``, because it observed the state.
* Times are seconds on one clock, with any origin. An operation precedes another if it ended before the other began.
  Line order breaks ties, which is correct for a single recorder. `merge_events` merges several recorders so that equal
  times from different ones count as concurrent.
* A client may have several operations outstanding.
* ``resolved`` gives the real outcome of an unknown operation: the ``revision`` that it created, or null if it changed
  nothing or was never executed. Only a writer that knows the decided order, such as the simulator, can record it.
* New fields are only appended, with defaults. A change of meaning increments ``version``, and a reader rejects unknown
  versions.

Bytes are written as text, one character per byte (`text`), which preserves the equality and order of keys. `Recorder`
appends an event in a fraction of a microsecond and encodes events in batches.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from operator import itemgetter
from os import PathLike
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal, TypeAlias

import msgspec

FORMAT: Final = "synod-history"
VERSION: Final = 1

PENDING_EVENTS_MAX: Final = 4096
"""A recorder with a sink flushes when it has buffered this many events."""

BRIEF_BYTES_MAX: Final = 64
"""`brief` hashes values longer than this."""


class HistoryError(ValueError):
    """A history is malformed, or contains something that its model does not support. Nothing was checked.

    ``line`` is the 1-based line number, or 0 if the history was not read from a file.
    """

    def __init__(self, line: int, message: str) -> None:
        super().__init__(f"line {line}: {message}" if line else message)
        self.line = line
        self.message = message


class Event(
    msgspec.Struct,
    frozen=True,
    tag_field="type",
    omit_defaults=True,
    forbid_unknown_fields=True,
    kw_only=True,
    gc=False,
):
    """Base class of the lines of a history."""


class FaultWindow(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A fault that was injected, in seconds on the history's clock; ``until`` is None for one that never ended."""

    time: float
    kind: str
    until: float | None = None
    detail: str = ""


class Header(Event, frozen=True, kw_only=True, gc=False, tag="header"):
    """The first line of a history."""

    format: str = FORMAT
    version: int = VERSION
    model: str = ""
    """The name of the default model to check with; see `MODELS`."""
    faults: tuple[FaultWindow, ...] = ()
    """The planned faults. Faults recorded during the run are separate lines."""
    attributes: dict[str, Any] = {}
    """Free-form metadata, such as protocol, seed, durability and read mode."""


class Invoke(Event, frozen=True, kw_only=True, gc=False, tag="invoke"):
    """A client invoked an operation."""

    id: int
    client: int | str
    operation: str
    time: float
    key: str | None = None
    """The key of a single-key operation. Other operations name their keys in ``arguments``."""
    arguments: dict[str, Any] = {}
    intended: float | None = None
    """The load generator's scheduled start time, which exposes coordinated omission in an open loop."""
    stale: bool = False
    """True if linearizability was not requested. The result is checked only against its own revision, if any."""


class Ok(Event, frozen=True, kw_only=True, gc=False, tag="ok"):
    """The operation took effect."""

    id: int
    time: float
    result: dict[str, Any] = {}


class Fail(Event, frozen=True, kw_only=True, gc=False, tag="fail"):
    """The operation did not take effect and never will."""

    id: int
    time: float
    error: str = ""


class Unknown(Event, frozen=True, kw_only=True, gc=False, tag="unknown"):
    """The client stopped waiting. The operation may still take effect."""

    id: int
    time: float
    error: str = ""


class Resolved(Event, frozen=True, kw_only=True, gc=False, tag="resolved"):
    """An operation with an unknown outcome created ``revision``, or changed nothing (None)."""

    id: int
    revision: int | None


class Fault(Event, frozen=True, kw_only=True, gc=False, tag="fault"):
    """A fault that was injected."""

    time: float
    kind: str
    until: float | None = None
    detail: str = ""


class End(Event, frozen=True, kw_only=True, gc=False, tag="end"):
    """The last line, without which a history is truncated. ``events`` counts the lines between it and the header."""

    events: int


AnyEvent: TypeAlias = Invoke | Ok | Fail | Unknown | Resolved | Fault
Line: TypeAlias = Header | Invoke | Ok | Fail | Unknown | Resolved | Fault | End

Outcome: TypeAlias = Literal["ok", "fail", "unknown"]


class Operation(msgspec.Struct, kw_only=True, gc=False):
    """One operation from its invocation to its outcome. Times in seconds, lines counted from 1."""

    id: int
    client: int | str
    operation: str
    key: str | None
    arguments: dict[str, Any]
    intended: float | None
    invoked: float
    invoked_line: int
    stale: bool = False
    outcome: Outcome = "unknown"
    completed: float | None = None
    """None for an operation without an outcome."""
    completed_line: int = 0
    result: dict[str, Any] = {}
    error: str = ""
    resolved: bool = False
    """True if the client never learned the outcome, but a `Resolved` event gives it."""
    revision: int | None = None
    """The revision that a resolved operation created; None if it changed nothing."""

    def __str__(self) -> str:
        arguments = [] if self.key is None else [self.key]
        arguments += [f"{name}={value!r}" for name, value in self.arguments.items()]
        return f"{self.operation}({', '.join(arguments)})"


class History(msgspec.Struct, frozen=True):
    """A complete history: operations in the order of their invocations."""

    header: Header
    operations: tuple[Operation, ...]
    faults: tuple[FaultWindow, ...] = ()

    def count_stale_reads(self) -> int:
        """Return the number of answered reads that are marked ``stale``, and so need not be linearizable."""
        return sum(operation.stale and operation.outcome == "ok" for operation in self.operations)

    @classmethod
    def of_events(cls, header: Header, events: Iterable[AnyEvent], *, first_line: int = 2) -> History:
        """Pair invocations with their outcomes. Raises `HistoryError`."""
        return cls.of_lines(header, enumerate(events, first_line))

    @classmethod
    def of_lines(cls, header: Header, lines: Iterable[tuple[int, AnyEvent]]) -> History:
        """Like `of_events`, for events with their line numbers."""
        operations: dict[int, Operation] = {}
        faults = list(header.faults)
        for line, event in lines:
            match event:
                case Invoke():
                    if event.id in operations:
                        first = operations[event.id].invoked_line
                        raise HistoryError(line, f"operation {event.id} is invoked again; it was on line {first}")
                    operations[event.id] = Operation(
                        id=event.id,
                        client=event.client,
                        operation=event.operation,
                        key=event.key,
                        arguments=event.arguments,
                        intended=event.intended,
                        invoked=event.time,
                        invoked_line=line,
                        stale=event.stale,
                    )
                case Ok() | Fail() | Unknown():
                    operation = _invoked(operations, event.id, line)
                    if operation.completed is not None:
                        raise HistoryError(
                            line,
                            f"operation {event.id} has a second outcome; the first, {operation.outcome}, is on "
                            f"line {operation.completed_line}",
                        )
                    if event.time < operation.invoked:
                        raise HistoryError(
                            line,
                            f"operation {event.id} ends at {event.time!r}, before it was invoked at "
                            f"{operation.invoked!r} on line {operation.invoked_line}",
                        )
                    operation.completed = event.time
                    operation.completed_line = line
                    if isinstance(event, Ok):
                        operation.outcome = "ok"
                        operation.result = event.result
                    else:
                        operation.outcome = "fail" if isinstance(event, Fail) else "unknown"
                        operation.error = event.error
                case Resolved():
                    operation = _invoked(operations, event.id, line)
                    if operation.outcome != "unknown":
                        raise HistoryError(
                            line,
                            f"operation {event.id} cannot be resolved: its outcome is {operation.outcome}, on "
                            f"line {operation.completed_line}",
                        )
                    if operation.resolved:
                        raise HistoryError(line, f"operation {event.id} is resolved a second time")
                    operation.resolved = True
                    operation.revision = event.revision
                case Fault():
                    faults.append(FaultWindow(event.time, event.kind, event.until, event.detail))
        for operation in operations.values():
            if operation.resolved and operation.outcome == "ok":
                raise HistoryError(
                    operation.completed_line, f"operation {operation.id} is ok and was resolved as well; one is wrong"
                )
        ordered = sorted(operations.values(), key=lambda each: (each.invoked, each.invoked_line))
        return cls(header, tuple(ordered), tuple(faults))

    def events(self) -> Iterator[AnyEvent]:
        """Yield the history's events in line order."""
        numbered: list[tuple[int, AnyEvent]] = []
        for each in self.operations:
            invoke = Invoke(
                id=each.id,
                client=each.client,
                operation=each.operation,
                time=each.invoked,
                key=each.key,
                arguments=each.arguments,
                intended=each.intended,
                stale=each.stale,
            )
            numbered.append((each.invoked_line, invoke))
            if each.completed is None:
                continue
            outcome: AnyEvent
            if each.outcome == "ok":
                outcome = Ok(id=each.id, time=each.completed, result=each.result)
            elif each.outcome == "fail":
                outcome = Fail(id=each.id, time=each.completed, error=each.error)
            else:
                outcome = Unknown(id=each.id, time=each.completed, error=each.error)
            numbered.append((each.completed_line, outcome))
        numbered.sort(key=itemgetter(0))
        yield from (event for _, event in numbered)
        yield from (Resolved(id=each.id, revision=each.revision) for each in self.operations if each.resolved)
        planned = set(self.header.faults)
        for fault in self.faults:
            if fault not in planned:
                yield Fault(time=fault.time, kind=fault.kind, until=fault.until, detail=fault.detail)


def _invoked(operations: dict[int, Operation], identifier: int, line: int) -> Operation:
    operation = operations.get(identifier)
    if operation is None:
        raise HistoryError(line, f"operation {identifier} was never invoked before this line")
    return operation


# --------------------------------------------------------------------------------------------------------- recording

_encoder: Final = msgspec.json.Encoder()


class Recorder:
    """Records the events of a run. Not thread-safe; blocks only to write to its sink.

    With a ``sink``, events are encoded and written in batches, and only unwritten ones stay in memory. Without one, all
    are kept for `history`. The caller closes the sink after `close`.
    """

    __slots__ = ("_append", "_events", "_next", "_sink", "_written", "header")

    def __init__(self, header: Header, sink: BinaryIO | None = None) -> None:
        """Write the header to the sink, if there is one."""
        self.header = header
        self._sink = sink
        self._events: list[AnyEvent] = []
        self._append: Callable[[AnyEvent], None] = self._events.append
        self._next = 1
        self._written = 0
        if sink is not None:
            sink.write(_encoder.encode_lines((header,)))

    def invoke(
        self,
        client: int | str,
        operation: str,
        time: float,
        *,
        key: str | None = None,
        arguments: dict[str, Any] | None = None,
        intended: float | None = None,
        stale: bool = False,
    ) -> int:
        """Record an invocation and return the id under which to record its outcome."""
        if len(self._events) >= PENDING_EVENTS_MAX:
            self.flush()
        identifier = self._next
        self._next = identifier + 1
        self._append(
            Invoke(
                id=identifier,
                client=client,
                operation=operation,
                time=time,
                key=key,
                arguments=arguments or {},
                intended=intended,
                stale=stale,
            )
        )
        return identifier

    def ok(self, identifier: int, time: float, result: dict[str, Any] | None = None) -> None:
        """Record that the operation took effect and returned ``result``."""
        self._append(Ok(id=identifier, time=time, result=result or {}))

    def fail(self, identifier: int, time: float, error: str = "") -> None:
        """Record that the operation did not take effect and never will."""
        self._append(Fail(id=identifier, time=time, error=error))

    def unknown(self, identifier: int, time: float, error: str = "") -> None:
        """Record that the client stopped waiting. The operation may still take effect."""
        self._append(Unknown(id=identifier, time=time, error=error))

    def resolved(self, identifier: int, revision: int | None) -> None:
        """Record that an operation with an unknown outcome created ``revision``, or changed nothing (None)."""
        self._append(Resolved(id=identifier, revision=revision))

    def fault(self, time: float, kind: str, *, until: float | None = None, detail: str = "") -> None:
        """Record an injected fault."""
        self._append(Fault(time=time, kind=kind, until=until, detail=detail))

    def append(self, event: AnyEvent) -> None:
        """Record a ready-made event. Its id must not collide with those that `invoke` returns."""
        self._append(event)

    def flush(self) -> None:
        """Write the buffered events to the sink, if there is one."""
        if self._sink is not None and self._events:
            self._sink.write(_encoder.encode_lines(self._events))
            self._written += len(self._events)
            self._events.clear()

    def close(self) -> None:
        """Flush and write the end marker; record nothing afterwards. Operations without an outcome are unknown."""
        if self._sink is not None:
            self.flush()
            self._sink.write(_encoder.encode_lines((End(events=self._written),)))
            self._sink.flush()

    def history(self) -> History:
        """Return everything recorded so far. Raises `HistoryError`, or `ValueError` if the recorder has a sink."""
        if self._sink is not None:
            raise ValueError("this recorder writes to a sink and holds nothing; read the history from there")
        return History.of_events(self.header, self._events)


def merge_events(recordings: Sequence[Iterable[AnyEvent]]) -> list[AnyEvent]:
    """Merge the events of several recorders that share a clock, assigning new ids.

    At equal times, invocations sort before outcomes across recorders, so operations that may have been concurrent count
    as concurrent. Each recorder's own order is preserved and takes precedence.
    """
    merged: list[tuple[float, int, int, AnyEvent]] = []
    identifiers: dict[tuple[int, int], int] = {}
    for recording, events in enumerate(recordings):
        latest = float("-inf")
        rank = 0
        for position, event in enumerate(events):
            renamed = event
            moment = float("inf") if isinstance(event, Resolved) else event.time
            if not isinstance(event, Fault):
                identifier = identifiers.setdefault((recording, event.id), len(identifiers) + 1)
                renamed = msgspec.structs.replace(event, id=identifier)
            kind = 0 if isinstance(event, Invoke | Fault) else 1
            if moment > latest:
                latest, rank = moment, kind
            elif moment == latest:
                rank = max(rank, kind)
                kind = rank
            merged.append((moment, kind, position, renamed))
    merged.sort(key=lambda each: each[:3])
    return [event for _, _, _, event in merged]


def write_history(history: History, path: str | PathLike[str]) -> None:
    """Write a history to a file, replacing its contents."""
    events = list(history.events())
    with Path(path).open("wb") as sink:
        sink.write(_encoder.encode_lines((history.header, *events, End(events=len(events)))))


# ------------------------------------------------------------------------------------------------------------- bytes


def text(data: bytes) -> str:
    """Decode bytes as Latin-1, which is lossless and preserves their order."""
    return data.decode("latin-1")


def brief(data: bytes) -> str:
    """Return a value as text, or a hash of it if it is long. For models that only compare values for equality."""
    if len(data) <= BRIEF_BYTES_MAX:
        return data.decode("latin-1")
    return f"#{blake2b(data, digest_size=16).hexdigest()}:{len(data)}"
