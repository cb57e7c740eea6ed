"""Lookup of the built-in types, which a store has only after their first use."""

from __future__ import annotations

from replica.metadata.backend import Backend
from replica.metadata.model import Kind, TypeDef
from replica.metadata.storage.codec import decode_type


async def find_type(backend: Backend, kind: Kind, name: str, revision: int) -> TypeDef | None:
    """Return a type from the cache or at a revision, or None. Only its name and number are sure to be current."""
    if (cached := backend.types.known_type(kind, name)) is not None:
        return cached
    item = await backend.db.get_key(backend.keys.type(kind, name), revision)
    return None if item is None else await backend.types.type_named(decode_type(item).number, revision)
