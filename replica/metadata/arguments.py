"""Arguments as programs bring them: converted to what is stored, or refused where they are given.

What is refused at the end of a run takes the run's record along, so whatever can be known to be wrong is found out by
the call that brings it. See `replica.client.arguments`, on which this stands.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from replica.client import arguments
from replica.client.errors import InvalidArgument
from replica.kv.operations import REVISION_MAX
from replica.metadata.errors import InvalidValue
from replica.metadata.model import Ref

T = TypeVar("T")

JSON_DEPTH_MAX: Final = 500
"""Lists and objects within each other: what is stored must be readable from deep within a program, too."""

_encode: Final = msgspec.msgpack.Encoder().encode


def as_int(value: object, what: str, *, least: int = 0, most: int = REVISION_MAX) -> int:
    """A whole number of any type, between two bounds. Raises `InvalidValue`."""
    try:
        return arguments.as_int(value, what, least=least, most=most)
    except InvalidArgument as error:
        raise InvalidValue(error.reason) from None


def id_of(ref: Ref) -> int:
    """The id that a call names. Raises `InvalidValue`."""
    identity = ref if isinstance(ref, int) or hasattr(ref, "__index__") else getattr(ref, "id", None)
    try:
        return as_int(identity, "an id", least=1)
    except InvalidValue:
        raise InvalidValue(f"an object or its id is needed, not a value of type {type(ref).__name__}") from None


def as_tuple(value: Iterable[T], what: str) -> tuple[T, ...]:
    """Things one after the other. Raises `InvalidValue`."""
    if isinstance(value, str | bytes):
        raise InvalidValue(f"{what} are a list, not text")
    try:
        return arguments.as_tuple(value, what)
    except InvalidArgument as error:
        raise InvalidValue(error.reason) from None


def as_dict(value: Mapping[str, T] | None, what: str) -> dict[str, T]:
    """Things by name; None stands for none. Raises `InvalidValue`."""
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise InvalidValue(f"{what} are given by name, as a dict, not as {type(value).__name__}")
    return dict(value)


def as_text(what: str, value: object) -> str:
    """Text that can be stored. Raises `InvalidValue`."""
    if not isinstance(value, str):
        raise InvalidValue(f"{what} is text, not {type(value).__name__}")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise InvalidValue(f"{what} has half a character in it, which UTF-8 cannot carry: {value[:80]!a}") from None
    return str.__str__(value)


def one_of(value: T, what: str, known: Iterable[str]) -> T:
    """One of the known words. Raises `InvalidValue`."""
    if not isinstance(value, str) or value not in known:
        given = repr(value) if isinstance(value, str) else f"a value of type {type(value).__name__}"
        raise InvalidValue(f"{what} is one of {', '.join(known)}, not {given}")
    return value


def storable_text(value: object) -> str:
    """Any text, with what UTF-8 cannot carry written out as in Python. For what is told and must not fail."""
    return str(value).encode("utf-8", "backslashreplace").decode()


def to_json_value(value: Any) -> Any:
    """``value`` as JSON has it, if it can be stored. Raises `TypeError`, `ValueError` and `OverflowError`, with why."""
    try:
        made = json.loads(json.dumps(value, default=_json_default))
        if _is_deeper(made, JSON_DEPTH_MAX):
            raise ValueError(f"it is nested more than {JSON_DEPTH_MAX} deep")
        _encode(made)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except UnicodeEncodeError:
        raise ValueError("it has half a character in it") from None
    except OverflowError:
        raise ValueError("it has a number beyond 64 bits in it") from None
    return made


def to_builtin(value: Any) -> Any:
    """A NumPy scalar as the Python value that it holds, and a path as text."""
    item = getattr(value, "item", None)
    if item is not None and getattr(value, "ndim", None) == 0:
        return item()
    return path_to_text(value)


def path_to_text(value: Any) -> Any:
    """A path as text; any other value unchanged."""
    return os.fsdecode(value) if isinstance(value, os.PathLike) else value


def _json_default(value: Any) -> Any:
    made = to_builtin(value)
    if made is value:
        raise TypeError(f"it has a {type(value).__name__} in it")
    return made


def _is_deeper(value: Any, depth: int) -> bool:
    front = [value]
    for _ in range(depth):
        front = [
            inner
            for each in front
            if isinstance(each, dict | list)
            for inner in (each.values() if isinstance(each, dict) else each)
        ]
        if not front:
            return False
    return True
