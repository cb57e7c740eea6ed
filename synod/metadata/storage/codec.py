"""MessagePack encoding of stored objects and types, and the index entries derived from an object."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from replica.client import KeyValue
from synod.metadata.model import (
    OBJECT_BYTES_MAX,
    PURGED,
    RESERVED,
    AnyObject,
    Artifact,
    MetricOrigin,
    OutputPosition,
    TypeDef,
)
from synod.metadata.model.errors import UnitTooLarge
from synod.metadata.storage.addresses import MARK, to_uri
from synod.metadata.storage.keys import Keys, type_number

_objects: msgspec.msgpack.Decoder[AnyObject] = msgspec.msgpack.Decoder(AnyObject)
_types = msgspec.msgpack.Decoder(TypeDef)
encode: Final = msgspec.msgpack.Encoder().encode

OUTPUT_PROPERTY: Final = RESERVED + "output"
"""The custom property that stores `_OutputFields`. A client of the last release drops the fields that it does not know
when it rewrites or imports an artifact, but preserves its custom properties."""


class _OutputFields(msgspec.Struct, array_like=True):
    """The fields of an `Artifact` that a run records when it logs one. Readers ignore further ones at the end."""

    position: OutputPosition | None = None
    step: int | None = None
    metrics: dict[str, float] = {}
    is_best: bool = False
    metric_origins: dict[str, MetricOrigin] = {}
    metric_datasets: dict[str, str] = {}


NO_OUTPUT_FIELDS: Final = msgspec.structs.asdict(_OutputFields())


def stored_custom(obj: AnyObject) -> dict[str, Any]:
    """Return an object's custom properties as they are stored and exported."""
    if not isinstance(obj, Artifact) or (obj.position is None and obj.step is None and not obj.metrics):
        return obj.custom
    fields = _OutputFields(obj.position, obj.step, obj.metrics, obj.is_best, obj.metric_origins, obj.metric_datasets)
    stored = list(msgspec.to_builtins(fields))
    while stored[-1] == {}:  # a file has neither origins nor data sets
        stored.pop()
    return obj.custom | {OUTPUT_PROPERTY: stored}


def _with_output_fields(artifact: Artifact) -> Artifact:
    """Reverse `stored_custom`. A user's property of that name and another shape stays as it is."""
    custom = dict(artifact.custom)
    try:
        fields = msgspec.convert(custom.pop(OUTPUT_PROPERTY), _OutputFields)
    except msgspec.ValidationError:
        return artifact
    if fields == _OutputFields():
        return artifact
    return msgspec.structs.replace(artifact, custom=custom, **msgspec.structs.asdict(fields))


def decode_object(item: KeyValue) -> AnyObject:
    """Decode an object, resolve its address, and fill in its revisions from the key."""
    obj = _objects.decode(item.value)
    if isinstance(obj, Artifact) and obj.uri.startswith(MARK) and obj.type.startswith(RESERVED):
        obj = msgspec.structs.replace(obj, uri=to_uri(obj.uri))
    if isinstance(obj, Artifact) and OUTPUT_PROPERTY in obj.custom:
        obj = _with_output_fields(obj)
    if isinstance(obj, Artifact) and obj.asset:
        # A version's properties are undeclared: they are stored as custom ones, and exposed under both names.
        obj = msgspec.structs.replace(obj, properties=obj.custom)
    return msgspec.structs.replace(obj, created=item.create_revision, revision=item.mod_revision)


def decode_address(item: KeyValue) -> str:
    """Return the address of an artifact as it is stored; empty for any other object."""
    obj = _objects.decode(item.value)
    return obj.uri if isinstance(obj, Artifact) else ""


def without_content(stored: bytes) -> bytes:
    """Return an encoded artifact without what a purge clears: its address and its properties."""
    return encode(msgspec.structs.replace(_objects.decode(stored), uri="", properties={}, custom={}))


def encode_object(obj: AnyObject) -> bytes:
    """Encode an object without its revisions, which the key-value store keeps. Raises `UnitTooLarge`."""
    if isinstance(obj, Artifact) and obj.asset:
        obj = msgspec.structs.replace(obj, properties={})
    custom = stored_custom(obj)
    if custom is not obj.custom:
        obj = msgspec.structs.replace(obj, custom=custom, **NO_OUTPUT_FIELDS)
    content = encode(msgspec.structs.replace(obj, created=0, revision=0))
    if len(content) > OBJECT_BYTES_MAX:
        raise UnitTooLarge(f"{obj.label} has {len(content)} bytes of metadata; the limit is {OBJECT_BYTES_MAX}")
    return content


def decode_type(item: KeyValue) -> TypeDef:
    """Decode a type, and fill in its revision from the key."""
    return msgspec.structs.replace(_types.decode(item.value), revision=item.mod_revision)


def index_entries(keys: Keys, obj: AnyObject, fields: Iterable[str]) -> list[bytes]:
    """Return the keys that the indexes of ``fields`` hold for an object."""
    if isinstance(obj, Artifact) and obj.state == PURGED:
        return []
    entries = []
    for field in fields:
        value = obj.properties.get(field)
        if value is None and isinstance(obj, Artifact) and field in {"uri", "digest"}:
            value = getattr(obj, field) or None
        if value is not None:
            entries.append(keys.index_entry(type_number(obj.id), field, value, obj.id))
    return entries
