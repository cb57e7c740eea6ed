"""Lets applications build operations and conditions from ``str``, as in ``Put("name", "Ada")``.

The classes are those that replicas decode, where a conversion in the constructor would slow every request. So the
client encodes their text as UTF-8 when it sends them.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

from msgspec.structs import replace

from replica.client.ranges import as_bytes
from replica.kv.operations import Add, Compare, Delete, DeleteRange, Get, Put, Range, Transaction, Unchanged

_BYTES_FIELDS: Final[Mapping[type, tuple[str, ...]]] = MappingProxyType(
    {
        Put: ("key", "value"),
        **dict.fromkeys((Get, Delete, Add, Compare), ("key",)),
        **dict.fromkeys((Range, DeleteRange, Unchanged), ("first", "last")),
    }
)


def encode_text(operation: Any) -> Any:
    """Return the operation with its ``str`` keys and values as bytes. The encoder checks everything else."""
    if operation.__class__ is Transaction:
        parts = (operation.conditions, operation.then, operation.otherwise)
        return Transaction(*(tuple(map(encode_text, part)) for part in parts))
    for name in _BYTES_FIELDS.get(operation.__class__, ()):
        if isinstance(text := getattr(operation, name), str):
            operation = replace(operation, **{name: as_bytes(text)})
    return operation
