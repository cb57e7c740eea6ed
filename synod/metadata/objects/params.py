"""Run parameters: a configuration flattened to dotted names, each stored under its own key."""

from __future__ import annotations

import argparse
import copy
import dataclasses
import datetime as dt
import enum
import inspect
import json
import re
from collections import UserString
from collections.abc import Callable, Iterator, Mapping, MappingView, Sequence
from collections.abc import Set as AbstractSet
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from replica.client import Range
from replica.kv.operations import prefix_end
from synod.metadata.model import NAME_BYTES_MAX, REPLACED_TAG_PREFIX
from synod.metadata.model.arguments import storable_text, to_builtin, to_json_value
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.transaction import TransactionBuilder

REPLACED_VALUES_MAX: Final = 10
"""Each replacement writes all of these again, and a loop may replace a parameter in every step."""

PARAMS_MAX: Final = 10_000
"""Maximum number of parameters of one run."""

VALUE_BYTES_MAX: Final = 32 << 10
DEPTH_MAX: Final = 32

BATCH_PARAMS: Final = 200
BATCH_BYTES: Final = 512 << 10
"""Bounds of one transaction."""

PREVIEW_PARAMS: Final = 500
"""Parameters that a table of runs reads of every run. Hugging Face's Trainer logs about 200."""

_SCALARS: Final = (str, int, float, bool, type(None))
_TEXTS: Final = (str, bytes, bytearray, memoryview, UserString, range)

_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+(?=[>,;])")
"""In a repr. It would make equal configurations differ."""

_params = msgspec.msgpack.Decoder(tuple[str, Any])
decode_param: Final = _params.decode


def flatten(config: object) -> tuple[dict[str, Any], list[str]]:
    """Flatten a mapping, dataclass or argparse namespace to dotted names and JSON values.

    Returns the parameters and a description of each that could not be kept as it is.

    Raises:
        InvalidValue: ``config`` has no named values.
    """
    fields = {} if config is None else _fields(config)
    if fields is None:
        fields = _attributes(config) or None
    if fields is None:
        raise InvalidValue(
            f"parameters must be a mapping, dataclass, argparse namespace or class, not a {type(config).__name__}"
        )
    found: dict[str, Any] = {}
    problems: list[str] = []
    for name, value in _leaves(fields, "", (id(config),), problems):
        if not 0 < len(name.encode()) <= NAME_BYTES_MAX or "\x00" in name:
            problems.append(f"{name[:40]!r} is left out: a name has 1 to {NAME_BYTES_MAX} bytes and no zero byte")
            continue
        if name in found:
            problems.append(f"{name!r} is given twice; the last value is kept")
        if _is_plain(value):
            found[name] = value
            continue
        try:
            found[name] = to_json_value(_simplify(value, 0))
        except Exception:  # noqa: BLE001 - a lazy value runs the application's code, which must not end the training
            found[name] = _describe(value)
            problems.append(f"{name!r}, a {type(value).__name__}, is stored as text")
        if len(encode(found[name])) > VALUE_BYTES_MAX:
            found[name] = _describe(found[name])[: VALUE_BYTES_MAX // 8] + "…"
            problems.append(f"{name!r} is truncated: a value has at most {VALUE_BYTES_MAX} bytes")
    return found, problems


def _is_plain(value: Any) -> bool:
    """Return True for a scalar that is stored as it is. Most are, and need no conversion."""
    kind = type(value)
    if kind is str:
        return bool(value.isascii()) and len(value) < VALUE_BYTES_MAX // 2
    return kind in _SCALARS and (kind is not int or value.bit_length() < 64)


def _fields(value: Any) -> Mapping[Any, Any] | None:
    """Return the named values of a configuration object, or None for any other value."""
    if type(value) in _SCALARS:
        return None
    if isinstance(value, Mapping):
        return value
    if isinstance(value, argparse.Namespace | SimpleNamespace):
        return vars(value)
    if isinstance(value, type):
        return None
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value)}
    kind = type(value)
    if attributes := getattr(kind, "__attrs_attrs__", None):
        return {each.name: getattr(value, each.name, None) for each in attributes}
    # Named tuples, msgspec structs, pydantic models.
    for attribute in ("_fields", "__struct_fields__", "model_fields"):
        if isinstance(names := getattr(kind, attribute, None), tuple | dict):
            return {name: getattr(value, name, None) for name in names}
    return None


def _attributes(config: object) -> dict[str, Any]:
    """Return the public values of a plain class or its instance, with those of its inner classes, but no methods."""
    is_class = isinstance(config, type)
    owners = (config if isinstance(config, type) else type(config)).__mro__
    found: dict[str, Any] = {}
    for owner in reversed(owners):
        for name, value in vars(owner).items():
            is_defined_here = getattr(value, "__qualname__", "") == f"{owner.__qualname__}.{name}"
            if is_defined_here and isinstance(value, type):
                found[name] = _attributes(value)
            elif not is_defined_here and (inspect.isfunction(value) or not hasattr(value, "__get__")):
                found[name] = value
    found |= {} if is_class else getattr(config, "__dict__", {})
    return {name: value for name, value in found.items() if not name.startswith("_")}


def _leaves(
    fields: Mapping[Any, Any], prefix: str, parents: tuple[int, ...], problems: list[str]
) -> Iterator[tuple[str, Any]]:
    for key in fields:
        name = prefix + storable_text(key)
        try:
            value = fields[key]
        except Exception as error:  # noqa: BLE001 - such as an interpolation that a configuration cannot resolve
            problems.append(f"{name!r} is left out: reading it raised {type(error).__name__}")
            continue
        inner = None if id(value) in parents or len(parents) > DEPTH_MAX else _fields(value)
        if inner:
            yield from _leaves(inner, f"{name}.", (*parents, id(value)), problems)
        else:
            yield name, value


def _simplify(value: Any, depth: int) -> Any:
    """Convert the values that are common in configurations, and have an obvious JSON form."""
    if depth > DEPTH_MAX:
        raise ValueError("it is nested too deeply")
    value = to_builtin(value.value if isinstance(value, enum.Enum) else value)
    if inspect.isfunction(value):
        return f"{value.__module__}.{value.__qualname__}"
    if isinstance(value, dt.date | dt.time):
        return value.isoformat()
    if isinstance(value, AbstractSet) and not isinstance(value, MappingView):
        value = sorted(value, key=repr)
    if (fields := _fields(value)) is not None:
        return {str(name): _simplify(each, depth + 1) for name, each in fields.items()}
    # Other sequences, such as Hydra's lists, may resolve their items only when they are read.
    is_sequence = isinstance(value, Sequence | MappingView) and not isinstance(value, _TEXTS)
    if isinstance(value, list | tuple) or (is_sequence and len(value) <= VALUE_BYTES_MAX):
        return [_simplify(each, depth + 1) for each in _items(value)]
    if getattr(value, "ndim", 0) and hasattr(value, "tolist"):
        return value.tolist()
    return value


def _items(values: Any) -> list[Any]:
    """Return the items of a collection. One that cannot be resolved is named as such, and does not hide the others."""
    try:
        return list(values)
    except Exception:  # noqa: BLE001 - as in `_leaves`
        items = []
        for index in range(len(values)):
            try:
                items.append(values[index])
            except Exception as error:  # noqa: BLE001
                items.append(f"<{type(error).__name__}>")
        return items


def to_text(value: Any) -> str:
    """Convert a value to a label: a container to JSON, and anything else as `str` does."""
    try:
        value = _simplify(value, 0)
        is_container = isinstance(value, list | dict)
        return storable_text(json.dumps(value, ensure_ascii=False, default=str) if is_container else value)
    except Exception:  # noqa: BLE001 - as in `flatten`
        return _describe(value)


def _describe(value: Any) -> str:
    try:
        return storable_text(value if isinstance(value, str) else _ADDRESS.sub("", repr(value)))
    except Exception:  # noqa: BLE001 - a repr is the application's code, and must not end the training
        return f"<{type(value).__name__}>"


def nest(params: Mapping[str, Any]) -> dict[str, Any]:
    """Undo `flatten`. Beside a parameter ``a``, one called ``a.b`` keeps that name."""
    config: dict[str, Any] = {}
    for name, value in params.items():
        level, parts = config, name.split(".")
        for depth in range(1, len(parts) + 1):
            if ".".join(parts[:depth]) in params:
                level[".".join(parts[depth - 1 :])] = copy.deepcopy(value)
                break
            level = level.setdefault(parts[depth - 1], {})
    return config


def trace_replaced(
    before: Mapping[str, Any], after: Mapping[str, Any], tags: Mapping[str, str | None], mask: Callable[[str, Any], Any]
) -> dict[str, str]:
    """Return the tags that keep the former values of parameters, as one line of JSON each, the last one first.

    They are masked in any case, because replacing a secret is the way to remove it.
    """
    traces = {}
    for name in after:
        if name in before and encode(before[name]) != encode(after[name]):
            tag, line = REPLACED_TAG_PREFIX + name, json.dumps(mask(name, before[name]), ensure_ascii=False)
            earlier = filter(None, (tags.get(tag) or "").split("\n"))
            traces[tag] = "\n".join([line, *earlier][:REPLACED_VALUES_MAX])
    return traces


def batches(params: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Split parameters into groups that fit one transaction."""
    batch: dict[str, Any] = {}
    size = 0
    for name, value in params.items():
        if len(batch) == BATCH_PARAMS or size > BATCH_BYTES:
            yield batch
            batch, size = {}, 0
        batch[name] = value
        size += len(encode((name, value)))
    if batch:
        yield batch


def write_params(db: Database, txn: TransactionBuilder, identity: int, params: Mapping[str, Any]) -> None:
    """Add one of `batches` to a transaction."""
    for name, value in params.items():
        txn.put(db.keys.param(identity, name), encode((name, value)))
    txn.touched[identity] = None


async def put_params(db: Database, action: str, identity: int, params: Mapping[str, Any]) -> None:
    """Commit any number of parameters of an object, in `batches`. Raises `NotFound`."""
    for batch in batches(params):

        async def build(txn: TransactionBuilder, batch: dict[str, Any] = batch) -> None:
            await txn.require_object(db.keys, identity)
            write_params(db, txn, identity, batch)

        await db.transact(action, build)


async def read_params(
    db: Database, ids: Sequence[int], revision: int, names: Sequence[str] | None = None
) -> dict[int, dict[str, Any]]:
    """Read the parameters of many runs at a revision: all, or those with the given names."""
    keys = db.keys
    if names is None:
        rows = await db.fetch_prefixes([keys.params_of(each) for each in ids], revision)
    else:
        items = await db.fetch_all([keys.param(each, name) for each in ids for name in names], revision)
        rows = [[item for item in items[at : at + len(names)] if item] for at in range(0, len(items), len(names))]
    return {each: dict(_params.decode(item.value) for item in row) for each, row in zip(ids, rows, strict=True)}


async def preview_params(db: Database, ids: Sequence[int], revision: int) -> dict[int, dict[str, Any]]:
    """Read the first `PREVIEW_PARAMS` parameters of each run."""
    prefixes = [db.keys.params_of(each) for each in ids]
    pages = await db.fetch_pages(
        [Range(each, prefix_end(each), PREVIEW_PARAMS, revision=revision) for each in prefixes]
    )
    return {
        each: dict(_params.decode(item.value) for item in page.items) for each, page in zip(ids, pages, strict=True)
    }
