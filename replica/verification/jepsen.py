"""Reads Jepsen's histories of registers: as EDN, or as the lines of its log or its ``history.txt``.

* Events are ordered by their position in the file, as in Knossos. ``:time`` is ignored.
* ``:ok`` took effect, ``:fail`` did not, and ``:info`` may take effect at any later time. So a failed compare-and-set
  says nothing about the register.
* A process that is not a number, such as ``:nemesis``, is no client. If another one reads or writes, the history is
  refused, because it might pass only without those operations.
* The values of ``jepsen.independent`` are pairs of a key and a value. Registers hold only scalars here, so that a pair
  has no second reading.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, Final, NamedTuple

from .edn_reader import Keyword, read_elements, spell
from .history import AnyEvent, Fail, Header, History, HistoryError, Invoke, Ok, Unknown
from .models import Value

_LOGGER: Final = re.compile(r"\bjepsen\.(?:util|print)(?::|\s+-)?\s+(?=\d+(?:\s+:|\s*$)|\S+\s+:invoke\s)")
"""What precedes a client's event in a log. The same loggers print other messages too."""
_NEMESIS: Final = re.compile(r"\s*(:[\w-]+)\s+:(?:invoke|info|ok|fail)\s+:?(\S*)")
_EVENT: Final = re.compile(r"\s*(\d{1,18})\s+:(\w+)\s+:(\S+)\s+(\S[^\t]*)")
"""A process, a type, a function and a value. A tab separates an error from it."""

_FUNCTIONS: Final = ("read", "write", "cas")
_PROCESS, _TYPE, _FUNCTION, _VALUE, _KEY = map(Keyword, ("process", "type", "f", "value", "key"))


class _Event(NamedTuple):
    line: int
    process: int
    type: str
    function: str
    value: Any


def parse_edn(text: str, initial: Value = None) -> History:
    """Parse operation maps, alone or in one vector or list. Each register first holds ``initial``."""
    return _to_history(_edn_events(text), initial)


def parse_log(text: str, initial: Value = None) -> History:
    """Parse a log, whose other messages are skipped, or lines that are all events."""
    return _to_history(_log_events(text), initial)


def _edn_events(text: str) -> Iterator[_Event]:
    for line, each in read_elements(text, unwrap=True):
        if not isinstance(each, Mapping) or not {_PROCESS, _TYPE} <= each.keys():
            raise HistoryError(line, "this is not an operation: a map with :process, :type, :f and :value")
        kind, function = (spell(each.get(name)).removeprefix(":") for name in (_TYPE, _FUNCTION))
        if type(each[_PROCESS]) is not int:
            _require_no_client(line, spell(each[_PROCESS]), function)
            continue
        if _KEY in each:
            raise HistoryError(line, "the field :key is not Jepsen's: write the :value as a pair of key and value")
        yield _Event(line, each[_PROCESS], kind, function, each.get(_VALUE))


def _log_events(text: str) -> Iterator[_Event]:
    is_log, parse = bool(_LOGGER.search(text)), cache(lambda value: next(read_elements(value), (0, None))[1])
    for number, line in enumerate(text.split("\n"), 1):
        logger = _LOGGER.search(line) if is_log else None
        if not logger and (is_log or not line.strip()):
            continue
        if other := _NEMESIS.match(line, logger.end() if logger else 0):
            _require_no_client(number, other[1], other[2])
            continue
        if not (event := _EVENT.match(line, logger.end() if logger else 0)):
            raise HistoryError(number, "this is not an event: a process, a type, a function and a value")
        try:
            value = parse(event[4])
        except HistoryError as error:
            raise HistoryError(number, error.message) from None
        yield _Event(number, int(event[1]), event[2], event[3], value)


def _require_no_client(line: int, process: str, function: str) -> None:
    if process != ":nemesis" and function in _FUNCTIONS:
        raise HistoryError(
            line, f"the process {process:.60} has a :{function}, but a client's process must be a number"
        )


def _to_history(events: Iterable[_Event], initial: Value) -> History:
    open_calls: dict[int, tuple[_Event, Invoke]] = {}
    first_lines: dict[str | None, int] = {}
    numbered: list[tuple[int, AnyEvent]] = []
    for position, event in enumerate(events, 1):
        earlier = open_calls.pop(event.process, None)
        if event.type != "invoke":
            numbered.append((event.line, _outcome(event, earlier, position)))
            continue
        if earlier:
            raise HistoryError(event.line, f"process {event.process} has not completed line {earlier[0].line}")
        key, arguments = _arguments(event)
        if first_lines and (key is None) != (None in first_lines):
            other = min(first_lines.values())
            raise HistoryError(event.line, f"only one of this operation and that on line {other} names a key")
        first_lines.setdefault(key, event.line)
        call = Invoke(
            id=position, client=event.process, operation=event.function, time=position, key=key, arguments=arguments
        )
        open_calls[event.process] = event, call
        numbered.append((event.line, call))
    if not numbered:
        raise HistoryError(1, "the history has no operation of a client")
    if initial is not None:
        numbered[:0] = _initial_writes(first_lines, initial)
    return History.of_lines(Header(model="cas-register"), numbered)


def _initial_writes(keys: Iterable[str | None], value: Value) -> Iterator[tuple[int, AnyEvent]]:
    for n, key in enumerate(keys):
        yield 0, Invoke(id=-n, client="initial", operation="write", time=0, key=key, arguments={"value": value})
        yield 0, Ok(id=-n, time=0)


def _arguments(event: _Event) -> tuple[str | None, dict[str, Value]]:
    """Return an invocation's key, if it has one, and its arguments."""
    if event.function == "cas":
        if not _is_pair(event.value):
            raise HistoryError(event.line, "the value of a :cas must be [old new], or [key [old new]]")
        key, (old, new) = _split(event.value) if _is_pair(event.value[1]) else (None, event.value)
        return key, {"from": _scalar(old, event), "to": _scalar(new, event)}
    if event.function not in _FUNCTIONS:
        raise HistoryError(event.line, f"a register has :read, :write and :cas, but no :{event.function}")
    key, value = _split(event.value)
    return key, {"value": _scalar(value, event)} if event.function == "write" else {}


def _outcome(event: _Event, earlier: tuple[_Event, Invoke] | None, time: int) -> AnyEvent:
    if event.type not in {"ok", "fail", "info"}:
        raise HistoryError(event.line, f"the type is :{event.type}, and not :invoke, :ok, :fail or :info")
    if earlier is None or earlier[0].function != event.function:
        raise HistoryError(event.line, f"process {event.process} has invoked no :{event.function} that could end here")
    call = earlier[1]
    if event.type != "ok":
        return Fail(id=call.id, time=time) if event.type == "fail" else Unknown(id=call.id, time=time)
    if event.function != "read":
        if event.value is not None and _arguments(event) != (call.key, call.arguments):
            raise HistoryError(
                event.line, f"this :{event.function} and its invocation on line {earlier[0].line} differ"
            )
        return Ok(id=call.id, time=time, result={"succeeded": True} if event.function == "cas" else {})
    key, value = _split(event.value)
    if key != call.key:
        raise HistoryError(event.line, f"this read and its invocation on line {earlier[0].line} name different keys")
    return Ok(id=call.id, time=time, result={"value": _scalar(value, event)})


def _is_pair(value: Any) -> bool:
    return isinstance(value, Sequence) and not isinstance(value, str) and len(value) == 2


def _split(value: Any) -> tuple[str | None, Any]:
    return (spell(value[0]), value[1]) if _is_pair(value) else (None, value)


def _scalar(value: Any, event: _Event) -> Value:
    """Return an integer or nil as it is, and another scalar as its EDN, so that ``"1"``, ``1`` and ``true`` differ."""
    if value is None or type(value) is int:
        return value
    if isinstance(value, Iterable) and not isinstance(value, str):
        raise HistoryError(event.line, f"a register holds a number, a string or a keyword, but not {spell(value):.60}")
    return spell(value)
