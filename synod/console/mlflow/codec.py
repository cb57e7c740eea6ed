"""Conversion between structs and MLflow's messages, which follow the JSON mapping of Protocol Buffers.

In that mapping a field may be spelled in camel case, null means absent, a number may be quoted, and a float that is not
finite is one of the strings ``NaN``, ``Infinity`` and ``-Infinity``. Unknown fields are ignored.
"""

from __future__ import annotations

import functools
import json
import math
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from synod.metadata.mlflow.api.errors import MlflowError

DEPTH_MAX: Final = 16
"""No request is nested more than five levels deep."""

Message = TypeVar("Message", bound=msgspec.Struct)

_MAP_FIELDS: Final = frozenset({"tags", "metadata", "trace_metadata", "traceMetadata"})
_SCALARS: Final = frozenset({str, int, float, bool})
_CAPITAL: Final = re.compile(r"[A-Z]")
_MISSING_FIELD: Final = re.compile(r"Object missing required field `(\w+)`")


def decode(
    kind: type[Message], body: bytes, query: Iterable[tuple[str, str]], path_params: Mapping[str, str]
) -> Message:
    """Build a request from its body, query and path parameters; later ones win. Raises `MlflowError`."""
    fields = _parse(body) if body.strip() else {}
    repeated: dict[str, list[str]] = {}
    for name, value in query:
        repeated.setdefault(_snake_case(name), []).append(value)
    fields.update({name: values if name in _list_fields(kind) else values[0] for name, values in repeated.items()})
    fields.update(path_params)
    try:
        return msgspec.convert(fields, kind, strict=False)
    except msgspec.ValidationError as error:
        if missing := _MISSING_FIELD.match(str(error)):
            raise _invalid(f"Missing value for required parameter '{missing[1]}'.") from None
        raise _invalid(f"Invalid value in the request: {error}.") from None


def encode(message: object) -> bytes:
    """Encode a response."""
    if message is None:
        return b"{}"
    encoded = msgspec.json.encode(message)
    # msgspec writes null for None and for a float that is not finite. Most responses have neither.
    if b'":null' in encoded:
        return msgspec.json.encode(_without_nulls(msgspec.to_builtins(message)))
    return encoded


def _parse(body: bytes) -> dict[str, Any]:
    try:
        try:
            parsed = msgspec.json.decode(body)
        except msgspec.DecodeError:
            parsed = json.loads(body)  # Python's json.dumps writes NaN without quotes, and MLflow accepts that
            json.dumps(parsed, ensure_ascii=False).encode()  # rejects a lone surrogate
        if isinstance(parsed, str):  # early clients encode twice
            parsed = msgspec.json.decode(parsed)
    except (ValueError, RecursionError) as error:
        raise _invalid(f"The request body is not valid JSON: {error}.") from None
    if parsed is None:
        return {}
    if not isinstance(parsed, dict):
        raise _invalid("The request body must be a JSON object.")
    fields: dict[str, Any] = _normalized(parsed, DEPTH_MAX)
    return fields


def _normalized(value: Any, depth: int) -> Any:
    """Return a JSON object or array with field names in snake case, and without null fields."""
    if depth == 0:
        raise _invalid(f"The request body is nested more than {DEPTH_MAX} levels deep.")
    if isinstance(value, list):
        return [_normalized(item, depth - 1) if isinstance(item, dict | list) else item for item in value]
    if _SCALARS.issuperset(map(type, value.values())) and "".join(value).islower():  # such as a metric in a batch
        return value
    return {
        name if name.islower() else _snake_case(name): (
            _normalized(item, depth - 1) if isinstance(item, dict | list) and not _is_data(name, item) else item
        )
        for name, item in value.items()
        if item is not None
    }


def _is_data(name: str, value: object) -> bool:
    """Return True for a field that holds a map or any JSON value, whose keys are the user's."""
    return name == "value" or (name in _MAP_FIELDS and isinstance(value, dict))


def _without_nulls(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _without_nulls(item) for name, item in value.items() if item is not None}
    if isinstance(value, list | tuple):
        return [_without_nulls(item) for item in value]
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)
    return value


def _snake_case(name: str) -> str:
    return _CAPITAL.sub(lambda capital: f"_{capital[0].lower()}", name)


@functools.cache
def _list_fields(kind: type[msgspec.Struct]) -> frozenset[str]:
    """Return the fields that a query may repeat."""
    inspect = msgspec.inspect
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    return frozenset(
        field.encode_name
        for field in info.fields
        for member in (field.type.types if isinstance(field.type, inspect.UnionType) else (field.type,))
        if isinstance(member, inspect.CollectionType)
    )


def _invalid(message: str) -> MlflowError:
    return MlflowError("INVALID_PARAMETER_VALUE", f"{message} Nothing was changed.")
