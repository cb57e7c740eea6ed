"""Validation of property declarations, property values and indexed fields."""

from __future__ import annotations

import math
import operator
from collections.abc import Mapping
from typing import Any, Final

from synod.metadata.model import ARTIFACT_URI, DETAILS_PROPERTY, NAME_BYTES_MAX, TypeDef, ValueType
from synod.metadata.model.arguments import as_dict, as_text, to_builtin, to_json_value
from synod.metadata.model.errors import InvalidValue, UnknownProperty, WrongValue
from synod.metadata.model.redaction import without_url_secrets
from synod.metadata.objects.file_registry import MANIFEST
from synod.metadata.storage.keys import validate_text

PROPERTY_NAME_BYTES_MAX: Final = 128
PROPERTIES_MAX: Final = 256
"""Maximum number of declared properties of a type, and of custom properties of an object."""

INT_MAX: Final = (1 << 63) - 1

_BY_PYTHON: Final[dict[object, ValueType]] = {
    int: "int",
    float: "float",
    str: "str",
    bool: "bool",
    dict: "json",
    list: "json",
}
_NAMES: Final = frozenset(_BY_PYTHON.values())
INDEXABLE: Final[frozenset[ValueType]] = frozenset({"int", "float", "str", "bool"})

INDEXABLE_ATTRIBUTES: Final = frozenset({"uri", "digest"})
"""Artifact attributes that a type may index."""

DETAILS_LOCATIONS: Final = ("source", "storage_location", "artifact_uri")
"""The fields of `DETAILS_PROPERTY` that say where files are."""

_LOCATIONS: Final = (MANIFEST, ARTIFACT_URI)
"""Masking these, or `DETAILS_LOCATIONS`, would make files unreadable. Synod's callers refuse a secret in them."""


def validate_declarations(properties: Mapping[str, Any] | None) -> dict[str, ValueType]:
    """Normalize declarations such as ``int`` and ``"int"`` to value types. Raises `InvalidValue`."""
    found: dict[str, ValueType] = {}
    for name, given in as_dict(properties, "properties").items():
        validate_text("a property's name", name, PROPERTY_NAME_BYTES_MAX)
        named = given if isinstance(given, str) and given in _NAMES else None
        kind = _BY_PYTHON.get(given) if isinstance(given, type) else named
        if kind is None:
            known = ", ".join(sorted(_NAMES))
            raise InvalidValue(f"property {name!r} is declared as {given!r}; expected one of: {known}")
        found[name] = kind
    if len(found) > PROPERTIES_MAX:
        raise InvalidValue(f"a type declares at most {PROPERTIES_MAX} properties, not {len(found)}")
    return found


def validate_properties(
    typedef: TypeDef, properties: Mapping[str, Any] | None, *, exact: bool = False
) -> dict[str, Any]:
    """Check values against a type; None means absent. Raises `UnknownProperty` and `WrongValue`.

    The secrets of URLs are masked, unless the values are an ``exact`` copy of stored ones.
    """
    values = {name: _validate_value(typedef, name, value) for name, value in as_dict(properties, "properties").items()}
    return values if exact else without_url_secrets(values)


def _validate_value(typedef: TypeDef, name: str, value: Any) -> Any:
    kind = typedef.properties.get(name)
    if kind is None:
        known = ", ".join(sorted(typedef.properties))
        raise UnknownProperty(f"type {typedef.name!r} has no property {name!r} (available: {known or 'none'})")
    if value is None:
        return None
    value = to_builtin(value)
    match kind:
        case "bool" if isinstance(value, bool):
            return value
        case "int" if isinstance(value, int) and not isinstance(value, bool):
            if abs(value) > INT_MAX:
                raise WrongValue(f"property {name!r} of {typedef.name!r} is beyond 64 bits")
            return operator.index(value)
        case "float" if isinstance(value, int | float) and not isinstance(value, bool):
            try:
                return float(value)
            except OverflowError:
                raise WrongValue(f"property {name!r} of {typedef.name!r} is too large for a float") from None
        case "str" if isinstance(value, str):
            try:
                return as_text(f"property {name!r} of {typedef.name!r}", value)
            except InvalidValue as error:
                raise WrongValue(error.reason) from None
        case "json":
            return validate_json(name, value)
    raise WrongValue(f"property {name!r} of {typedef.name!r} takes {kind}, not {value!r} ({type(value).__name__})")


def validate_json(name: str, value: Any) -> Any:
    """Return a property's value as JSON. Raises `WrongValue`."""
    try:
        return to_json_value(to_builtin(value))
    except (TypeError, ValueError) as error:
        raise WrongValue(f"property {name!r} must be a JSON value: {error}") from None


def validate_custom(custom: Mapping[str, Any] | None, *, exact: bool = False) -> dict[str, Any]:
    """Check custom properties, convert them to JSON, and mask as `validate_properties`. Raises `InvalidValue`."""
    custom = as_dict(custom, "custom properties")
    if len(custom) > PROPERTIES_MAX:
        raise InvalidValue(
            f"an object has at most {PROPERTIES_MAX} custom properties, not {len(custom)}; for a run, use params="
        )
    for name in custom:
        validate_text("a property's name", name, PROPERTY_NAME_BYTES_MAX)
    values = {name: None if value is None else validate_json(name, value) for name, value in custom.items()}
    if exact:
        return values
    if not isinstance(details := values.get(DETAILS_PROPERTY), dict):
        return without_url_secrets(values, keep=_LOCATIONS)
    values[DETAILS_PROPERTY] = without_url_secrets(details, keep=DETAILS_LOCATIONS)  # a user may choose this name too
    return without_url_secrets(values, keep=(*_LOCATIONS, DETAILS_PROPERTY))


def merge_properties(before: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Apply changes to properties; None removes one."""
    return {name: value for name, value in {**before, **changes}.items() if value is not None or name not in changes}


def validate_index(typedef: TypeDef, index: tuple[str, ...]) -> tuple[str, ...]:
    """Check the indexed fields of a type and drop duplicates. Raises `InvalidValue`."""
    for field in index:
        if field in typedef.properties:
            if typedef.properties[field] not in INDEXABLE:
                raise InvalidValue(f"property {field!r} is {typedef.properties[field]}, which cannot be indexed")
        elif not (typedef.kind == "artifact" and field in INDEXABLE_ATTRIBUTES):
            raise InvalidValue(
                f"{field!r} cannot be indexed: it is not a property of {typedef.name!r}"
                + (f", nor one of {', '.join(sorted(INDEXABLE_ATTRIBUTES))}" if typedef.kind == "artifact" else "")
            )
    return tuple(dict.fromkeys(index))


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and math.isnan(value)


def validate_name(what: str, name: object) -> str:
    return validate_text(what, name, NAME_BYTES_MAX)
