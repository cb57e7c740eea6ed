"""MessagePack encoding of stored objects and types, and the index entries derived from an object."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from replica.client import KeyValue
from replica.metadata.errors import UnitTooLarge
from replica.metadata.model import OBJECT_BYTES_MAX, PURGED, RESERVED, AnyObject, Artifact, TypeDef
from replica.metadata.storage.addresses import MARK, to_uri
from replica.metadata.storage.keys import Keys, type_number

_objects: msgspec.msgpack.Decoder[AnyObject] = msgspec.msgpack.Decoder(AnyObject)
_types = msgspec.msgpack.Decoder(TypeDef)
encode: Final = msgspec.msgpack.Encoder().encode


def decode_object(item: KeyValue) -> AnyObject:
    """Decode an object, resolve its address, and fill in its revisions from the key."""
    obj = _objects.decode(item.value)
    if isinstance(obj, Artifact) and obj.uri.startswith(MARK) and obj.type.startswith(RESERVED):
        obj = msgspec.structs.replace(obj, uri=to_uri(obj.uri))
    if isinstance(obj, Artifact) and obj.asset:
        # A version's properties are undeclared: they are stored as custom ones, and exposed under both names.
        obj = msgspec.structs.replace(obj, properties=obj.custom)
    return msgspec.structs.replace(obj, created=item.create_revision, revision=item.mod_revision)


def decode_address(item: KeyValue) -> str:
    """Return the address of an artifact as it is stored; empty for any other object."""
    obj = _objects.decode(item.value)
    return obj.uri if isinstance(obj, Artifact) else ""


def encode_object(obj: AnyObject) -> bytes:
    """Encode an object without its revisions, which the key-value store keeps. Raises `UnitTooLarge`."""
    if isinstance(obj, Artifact) and obj.asset:
        obj = msgspec.structs.replace(obj, properties={})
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
