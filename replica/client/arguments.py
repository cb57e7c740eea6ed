"""Validation and conversion of the arguments of client calls.

Callers pass NumPy numbers, negative durations and buffers. An argument that cannot be sent must not reach the queue,
where it would affect other operations, so it is converted or rejected here, with `InvalidArgument` naming the argument.
Operations built by the caller (`AsyncStore.execute`) are converted during encoding, by `to_encodable`.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar, get_args, get_type_hints

import msgspec

from replica.client.errors import InvalidArgument, TooLarge
from replica.kv.operations import REVISION_MAX, TRANSACTION_OPERATIONS_MAX, Compare, Condition, Simple, Transaction

T = TypeVar("T")

DIGITS_SHOWN_BITS_MAX: Final = 256
"""Error messages give only the bit length of a larger number."""

_CONVERSION_ERRORS: Final = (TypeError, ValueError, OverflowError, ArithmeticError)

SECONDS_MAX: Final = 10.0 * 365 * 24 * 3600
"""Longer timeouts are clamped to this."""

_COMPARE_CHOICES: Final = tuple((field, get_args(get_type_hints(Compare)[field])) for field in ("target", "relation"))


def as_int(value: object, name: str, *, least: int = 0, most: float = REVISION_MAX) -> int:
    """Convert any integer type except bool, and check the inclusive bounds."""
    if value.__class__ is int:
        number: int = value
    else:
        if isinstance(value, bool):
            raise InvalidArgument(f"{name} must be an integer, not {value}")
        try:
            number = operator.index(value)  # type: ignore[arg-type]
        except _CONVERSION_ERRORS:
            raise InvalidArgument(f"{name} must be an integer, not {_describe_type(value)}") from None
    if least <= number <= most:
        return number
    bounds = f"of at least {least}" if most == math.inf else f"from {least} to {most}"
    raise InvalidArgument(f"{name} must be a number {bounds}, not {_describe_number(number)}")


def as_optional_int(value: object, name: str) -> int | None:
    """Like `as_int`, but pass None through."""
    return None if value is None else as_int(value, name)


def as_timeout(value: object, name: str = "timeout_s") -> float:
    """Convert a timeout in seconds; a negative one becomes 0."""
    return min(max(0.0, as_seconds(value, name)), SECONDS_MAX)


def as_seconds(value: object, name: str) -> float:
    """Convert any numeric type to float, rejecting NaN."""
    try:
        if isinstance(value, str | bytes | bytearray):
            raise TypeError
        number = float(value)  # type: ignore[arg-type]
    except _CONVERSION_ERRORS:
        raise InvalidArgument(f"{name} must be a number of seconds, not {_describe_type(value)}") from None
    if math.isnan(number):
        raise InvalidArgument(f"{name} must be a number of seconds, not NaN")
    return number


def as_optional_timeout(value: object, name: str = "timeout_s") -> float | None:
    """Like `as_timeout`, but pass None through."""
    return None if value is None else as_timeout(value, name)


def as_bool(value: object, name: str) -> bool:
    """Convert a value that equals True or False."""
    if value is True or value is False:
        return value
    try:
        truth = bool(value)
        if value == truth:
            return truth
    except _CONVERSION_ERRORS:
        raise InvalidArgument(f"{name} must be True or False, not {_describe_type(value)}") from None
    raise InvalidArgument(f"{name} must be True or False, not {_describe_type(value)}")


def as_callable(value: T, name: str) -> T:
    """Check that ``value`` is callable."""
    if not callable(value):
        raise InvalidArgument(f"{name} must be a function, not {_describe_type(value)}")
    return value


def as_tuple(value: Iterable[T], name: str) -> tuple[T, ...]:
    """Convert an iterable."""
    try:
        return tuple(value)
    except TypeError:
        raise InvalidArgument(f"{name} must be a list, not {_describe_type(value)}") from None


def as_pairs(value: Iterable[Any], name: str) -> list[tuple[Any, Any]]:
    """Convert a mapping, or an iterable of key-value pairs."""
    if isinstance(value, Mapping):
        return list(value.items())
    found = []
    for index, each in enumerate(as_tuple(value, name)):
        if each.__class__ is tuple and len(each) == 2:
            found.append(each)
            continue
        try:
            if isinstance(each, str | bytes | Mapping | set | frozenset):
                raise TypeError  # a string or set of length two would unpack as a pair
            key, content = each
        except _CONVERSION_ERRORS:
            raise InvalidArgument(f"{name}[{index}] is not a key-value pair") from None
        found.append((key, content))
    return found


def make_transaction(
    conditions: Sequence[Condition], then: Sequence[Simple], otherwise: Sequence[Simple] = ()
) -> Transaction:
    """Build a `Transaction`. Raises `TooLarge` if it is too long, and `InvalidArgument` for a mistyped `Compare`."""
    parts = (as_tuple(conditions, "conditions"), as_tuple(then, "then"), as_tuple(otherwise, "otherwise"))
    count = sum(map(len, parts))
    if count > TRANSACTION_OPERATIONS_MAX:
        raise TooLarge(f"a transaction has at most {TRANSACTION_OPERATIONS_MAX} conditions and operations, not {count}")
    for condition in parts[0]:
        if isinstance(condition, Compare):
            _check_comparison(condition)
    return Transaction(*parts)


def _check_comparison(comparison: Compare) -> None:
    for field, choices in _COMPARE_CHOICES:
        if (given := getattr(comparison, field)) not in choices:
            raise InvalidArgument(f"a comparison's {field} must be one of {', '.join(choices)}, not {given!r}")


def to_encodable(value: Any) -> Any:
    """Convert a value that msgspec cannot encode; used as its ``enc_hook``. Raises `TypeError`."""
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, str):
        return str.__str__(value)  # str() of an enum member would return its name
    if hasattr(value, "__index__"):
        return operator.index(value)
    raise TypeError(f"{_describe_type(value)} cannot be sent")


def encoding_error(operation: Any, error: Exception, encoder: msgspec.msgpack.Encoder) -> InvalidArgument:
    """Return the error for an operation that failed to encode, naming the field at fault if possible."""
    where = _describe_type(operation)
    for field in getattr(operation, "__struct_fields__", ()):
        try:
            encoder.encode(getattr(operation, field))
        except Exception as cause:  # noqa: BLE001 - conversion runs the caller's code
            where, error = f"{type(operation).__name__}.{field}", cause
            break
    return InvalidArgument(f"{where} cannot be sent: {str(error) or type(error).__name__}")


def _describe_type(value: object) -> str:
    return f"a value of type {type(value).__name__}"


def _describe_number(number: int) -> str:
    bits = number.bit_length()
    return str(number) if bits <= DIGITS_SHOWN_BITS_MAX else f"a number of {bits} bits"
