"""Arguments as programs bring them: converted to what the store speaks, or refused by name where they are given.

Numbers come from NumPy, times from a subtraction, bytes from a buffer. What cannot be sent must not get as far as the
queue, where it would meet other people's operations; so everything that a caller hands in passes through here first.
Operations that a program builds by itself (`AsyncStore.execute`) are converted where they are encoded, by
`to_encodable`.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

import msgspec

from replica.client.errors import InvalidArgument, TooLarge
from replica.kv.operations import REVISION_MAX, TRANSACTION_OPERATIONS_MAX, Condition, Simple, Transaction

T = TypeVar("T")

DIGITS_SHOWN_BITS_MAX: Final = 256
"""A number that is larger is told of by its size."""

_UNFIT: Final = (TypeError, ValueError, OverflowError, ArithmeticError)
"""How a conversion says that it is none."""

SECONDS_MAX: Final = 10.0 * 365 * 24 * 3600
"""Whoever waits longer waits for ever."""


def as_int(value: object, name: str, *, least: int = 0, most: float = REVISION_MAX) -> int:
    """A whole number of any type, between two bounds. Raises `InvalidArgument`."""
    if value.__class__ is int:
        number: int = value
    else:
        if isinstance(value, bool):
            raise InvalidArgument(f"{name} is a whole number, not {value}")
        try:
            number = operator.index(value)  # type: ignore[arg-type]
        except _UNFIT:
            raise InvalidArgument(f"{name} is a whole number, not {_a(value)}") from None
    if least <= number <= most:
        return number
    bounds = f"at least {least}" if most == math.inf else f"from {least} to {most}"
    raise InvalidArgument(f"{name} is a number {bounds}, not {_digits(number)}")


def as_optional_int(value: object, name: str) -> int | None:
    """The same, where there need not be one."""
    return None if value is None else as_int(value, name)


def as_timeout(value: object, name: str = "timeout_s") -> float:
    """How long to wait, in seconds; what is over is 0. Raises `InvalidArgument`."""
    return min(max(0.0, as_seconds(value, name)), SECONDS_MAX)


def as_seconds(value: object, name: str) -> float:
    """A number of seconds of any type. Raises `InvalidArgument`."""
    try:
        if isinstance(value, str | bytes | bytearray):
            raise TypeError
        number = float(value)  # type: ignore[arg-type]
    except _UNFIT:
        raise InvalidArgument(f"{name} is a number of seconds, not {_a(value)}") from None
    if math.isnan(number):
        raise InvalidArgument(f"{name} is a number of seconds, not NaN")
    return number


def as_optional_timeout(value: object, name: str = "timeout_s") -> float | None:
    """The same, where None stands for what is usual."""
    return None if value is None else as_timeout(value, name)


def as_bool(value: object, name: str) -> bool:
    """Yes or no. Raises `InvalidArgument`."""
    if value is True or value is False:
        return value
    try:
        truth = bool(value)
        if value == truth:
            return truth
    except _UNFIT:
        raise InvalidArgument(f"{name} is True or False, not {_a(value)}") from None
    raise InvalidArgument(f"{name} is True or False, not {_a(value)}")


def as_callable(value: T, name: str) -> T:
    """Something that can be called. Raises `InvalidArgument`."""
    if not callable(value):
        raise InvalidArgument(f"{name} is a function, not {_a(value)}")
    return value


def as_tuple(value: Iterable[T], name: str) -> tuple[T, ...]:
    """Things one after the other. Raises `InvalidArgument`."""
    try:
        return tuple(value)
    except TypeError:
        raise InvalidArgument(f"{name} is a list, not {_a(value)}") from None


def as_pairs(value: Iterable[Any], name: str) -> list[tuple[Any, Any]]:
    """Keys with their values, from a mapping or from pairs. Raises `InvalidArgument`."""
    found = []
    for place, each in enumerate(as_tuple(value.items() if isinstance(value, Mapping) else value, name)):
        try:
            if isinstance(each, str | bytes | Mapping | set | frozenset):
                raise TypeError  # two letters, or two names, would pass for a pair
            key, content = each
        except _UNFIT:
            raise InvalidArgument(f"{name}[{place}] is no pair of a key and a value") from None
        found.append((key, content))
    return found


def make_transaction(
    conditions: Sequence[Condition], then: Sequence[Simple], otherwise: Sequence[Simple] = ()
) -> Transaction:
    """The operation. Raises `TooLarge` when it has too many parts, and `InvalidArgument`."""
    parts = (as_tuple(conditions, "conditions"), as_tuple(then, "then"), as_tuple(otherwise, "otherwise"))
    count = sum(map(len, parts))
    if count > TRANSACTION_OPERATIONS_MAX:
        raise TooLarge(f"a transaction has at most {TRANSACTION_OPERATIONS_MAX} conditions and operations, not {count}")
    return Transaction(*parts)


def to_encodable(value: Any) -> Any:
    """What msgspec cannot encode as something that it can: for its ``enc_hook``. Raises `TypeError`."""
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, str):
        return str.__str__(value)  # of an enumeration str() would give the member's name
    if hasattr(value, "__index__"):
        return operator.index(value)
    raise TypeError(f"{_a(value)} cannot be sent")


def encoding_error(operation: Any, error: Exception, encoder: msgspec.msgpack.Encoder) -> InvalidArgument:
    """Why ``operation``, which ``encoder`` failed to encode, cannot be sent; with the name of the field, if it has
    one."""
    where = _a(operation)
    for field in getattr(operation, "__struct_fields__", ()):
        try:
            encoder.encode(getattr(operation, field))
        except Exception as cause:  # noqa: BLE001 - the conversion runs other people's code
            where, error = f"{type(operation).__name__}.{field}", cause
            break
    return InvalidArgument(f"{where} cannot be sent: {str(error) or type(error).__name__}")


def _a(value: object) -> str:
    return f"a value of type {type(value).__name__}"


def _digits(number: int) -> str:
    bits = number.bit_length()
    return str(number) if bits <= DIGITS_SHOWN_BITS_MAX else f"a number of {bits} bits"
