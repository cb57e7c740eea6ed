"""Validation and conversion of API arguments; the metadata counterpart of `replica.client.arguments`.

An error at the end of a run would lose the run's result, so each call rejects invalid input as early as it can.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Mapping
from numbers import Integral
from typing import Any, Final, TypeVar

import msgspec

from replica.client import arguments
from replica.client.errors import InvalidArgument
from replica.kv.operations import REVISION_MAX
from synod.metadata.model import SERIAL_BITS, Ref
from synod.metadata.model.errors import InvalidValue
from synod.metadata.model.identifiers import is_external_run_id, padded_native_id
from synod.metadata.model.redaction import redact_urls

T = TypeVar("T")

JSON_DEPTH_MAX: Final = 500
"""Maximum nesting of a JSON value, which must still be decodable when the call stack is deep."""

NUMBER: Final = re.compile(r"#?([0-9]{1,18})")
"""An id, or the serial number that the console shows."""

_encode: Final = msgspec.msgpack.Encoder().encode


def as_int(value: object, what: str, *, least: int = 0, most: int = REVISION_MAX) -> int:
    """Return an integer of any integer type that lies within the bounds. Raises `InvalidValue`."""
    try:
        return arguments.as_int(value, what, least=least, most=most)
    except InvalidArgument as error:
        raise InvalidValue(error.reason) from None


def id_of(ref: Ref) -> int:
    """Return the id of an object, or the id itself, also from decimal or hexadecimal text. Raises `InvalidValue`."""
    if isinstance(ref, str) and (spelled := spelled_id(ref)):
        return spelled
    identity = ref if isinstance(ref, int) or hasattr(ref, "__index__") else getattr(ref, "id", None)
    try:
        return as_int(identity, "an id", least=1)
    except InvalidValue:
        if type(identity) is int and identity == 0:
            raise InvalidValue(
                "0 is no id. A run has it until it reaches the store, as when it is offline: "
                "pass the run itself, or its ref, as parent= or fork_from="
            ) from None
        raise InvalidValue(f"expected an object or its id, not a value of type {type(ref).__name__}") from None


def spelled_id(text: str) -> int | None:
    """Return the id that a text spells in full, as a flag, a file or the environment gives it."""
    text = text.strip().lower()
    number = int(match[1]) if (match := NUMBER.fullmatch(text)) else padded_native_id(text)
    return number if number and number >> SERIAL_BITS else None


def needs_lookup(ref: object) -> bool:
    """Return True for a reference that only the store can turn into an id: other text, or a number below all ids."""
    if isinstance(ref, str):
        return spelled_id(ref) is None
    return not isinstance(ref, bool) and isinstance(ref, Integral) and 0 < int(ref) < 1 << SERIAL_BITS


def run_id_of(ref: Ref) -> int | str:
    """Return a run's id, or if only the store knows that, ``#number``, MLflow's id or its name."""
    if not needs_lookup(ref):
        return id_of(ref)
    text = str(ref).strip().lower()
    if match := NUMBER.fullmatch(text):
        return f"#{match[1]}"
    return text if is_external_run_id(text) else str(ref)


def is_name_or_number(run: int | str | None) -> bool:
    """Return True for a result of `run_id_of` that must be looked up before a spool can record it."""
    return isinstance(run, str) and not is_external_run_id(run)


def as_tuple(value: Iterable[T], what: str) -> tuple[T, ...]:
    """Return an iterable, other than a string, as a tuple. Raises `InvalidValue`."""
    if isinstance(value, str | bytes):
        raise InvalidValue(f"{what} must be a list, not a string")
    try:
        return arguments.as_tuple(value, what)
    except InvalidArgument as error:
        raise InvalidValue(error.reason) from None


def rows_of_frame(refs: Any) -> Any:
    """Return the ids of a DataFrame's rows, if its index or a column is named ``id``. Other values are unchanged.

    Any other frame stands for the labels of its columns, as a pivot with a column for each run does.
    """
    if not hasattr(refs, "iloc") or not hasattr(refs, "columns"):
        return refs
    if "id" in refs.columns:
        return refs["id"]
    return refs.index if refs.index.name == "id" else refs


def as_dict(value: Mapping[str, T] | None, what: str) -> dict[str, T]:
    """Return a mapping as a dict, and None as an empty one. Raises `InvalidValue`."""
    if value is None:
        return {}
    if not isinstance(value, Mapping):
        raise InvalidValue(f"{what} must be a dict, not {type(value).__name__}")
    return dict(value)


def as_text(what: str, value: object) -> str:
    """Return a string that UTF-8 can encode. Raises `InvalidValue`."""
    if not isinstance(value, str):
        raise InvalidValue(f"{what} must be a string, not {type(value).__name__}")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise InvalidValue(f"{what} contains a lone surrogate, which UTF-8 cannot encode: {value[:80]!a}") from None
    return str.__str__(value)


def as_uri(value: object) -> str:
    """Return a path or a URI that may be stored, where every reader sees it. Raises `InvalidValue`."""
    uri = as_text("uri", path_to_text(value))
    if (redacted := redact_urls(uri)) != uri:
        error = InvalidValue(f"{redacted} has a password, a token or a signature, which is never stored")
        error.advice = (
            "leave it out of the URL, and give readers their credentials as storage_options; or publish a copy"
        )
        raise error
    return uri


def one_of(value: T, what: str, known: Iterable[str]) -> T:
    """Return ``value`` if it is one of the known strings. Raises `InvalidValue`."""
    if not isinstance(value, str) or value not in known:
        given = repr(value) if isinstance(value, str) else f"a value of type {type(value).__name__}"
        raise InvalidValue(f"{what} must be one of {', '.join(known)}, not {given}")
    return value


def storable_text(value: object) -> str:
    """Convert any value to a string, escaping what UTF-8 cannot encode. For messages, which must not fail."""
    return str(value).encode("utf-8", "backslashreplace").decode()


def to_json_value(value: Any) -> Any:
    """Return ``value`` after a round trip through JSON. Raises `TypeError` or `ValueError` with the reason."""
    try:
        converted = json.loads(json.dumps(value, default=_json_default))
        if _is_deeper(converted, JSON_DEPTH_MAX):
            raise ValueError(f"it is nested more than {JSON_DEPTH_MAX} deep")
        _encode(converted)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    except UnicodeEncodeError:
        raise ValueError("it contains a lone surrogate") from None
    except OverflowError:
        raise ValueError("it contains an integer beyond 64 bits") from None
    return converted


def to_builtin(value: Any) -> Any:
    """Convert a NumPy scalar to a Python value, and a path to a string."""
    item = getattr(value, "item", None)
    if item is not None and getattr(value, "ndim", None) == 0:
        return item()
    return path_to_text(value)


def path_to_text(value: Any) -> Any:
    """Convert a path to a string, and return any other value unchanged."""
    return os.fsdecode(value) if isinstance(value, os.PathLike) else value


def _json_default(value: Any) -> Any:
    converted = to_builtin(value)
    if converted is value:
        raise TypeError(f"it contains a {type(value).__name__}")
    return converted


def _is_deeper(value: Any, depth: int) -> bool:
    level = [value]
    for _ in range(depth):
        level = [
            inner
            for each in level
            if isinstance(each, dict | list)
            for inner in (each.values() if isinstance(each, dict) else each)
        ]
        if not level:
            return False
    return True
