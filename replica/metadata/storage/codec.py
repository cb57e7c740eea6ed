"""MessagePack encoding of stored objects and types, and the index entries derived from an object."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from replica.client import KeyValue
from replica.metadata.errors import UnitTooLarge
from replica.metadata.model import OBJECT_BYTES_MAX, PURGED, AnyObject, Artifact, TypeDef
from replica.metadata.storage.keys import Keys, type_number

_objects: msgspec.msgpack.Decoder[AnyObject] = msgspec.msgpack.Decoder(AnyObject)
_types = msgspec.msgpack.Decoder(TypeDef)
_encoder = msgspec.msgpack.Encoder()


def encode(value: Any) -> bytes:
    """As it is stored."""
    return _encoder.encode(value)


def decode_object(item: KeyValue) -> AnyObject:
    """The object in a key, with its revisions."""
    found = _objects.decode(item.value)
    if isinstance(found, Artifact) and found.asset:
        # Nobody declares the properties of versions: they are kept with the free ones, and known under both names.
        found = msgspec.structs.replace(found, properties=found.custom)
    return msgspec.structs.replace(found, created=item.create_revision, revision=item.mod_revision)


def encode_object(found: AnyObject) -> bytes:
    """An object without its revisions, which the store keeps. Raises `UnitTooLarge`."""
    if isinstance(found, Artifact) and found.asset:
        found = msgspec.structs.replace(found, properties={})
    content = encode(msgspec.structs.replace(found, created=0, revision=0))
    if len(content) > OBJECT_BYTES_MAX:
        raise UnitTooLarge(f"{found.label} has {len(content)} bytes of metadata; an object has {OBJECT_BYTES_MAX}")
    return content


def decode_type(item: KeyValue) -> TypeDef:
    """The type in a key, with its revision."""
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
