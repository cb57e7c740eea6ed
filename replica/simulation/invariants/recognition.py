"""Recognizes the messages of a copied protocol, whose classes differ from those that a built-in checker imports."""

from __future__ import annotations

from functools import cache

from msgspec import inspect

from replica.consensus.interface import Message
from replica.consensus.registry import find_protocol


@cache
def find_original(kind: type[Message], protocols: tuple[str, ...]) -> type[Message] | None:
    """Return the message class of the built-in ``protocols`` that ``kind`` is, extends or copies, if any.

    A copy has the original's fields, and its name or else its tag. One more field makes it another message, because
    that may change the meaning of the rest: a vote with a field ``granted`` need not be a vote.
    """
    known = [each for name in protocols for each in find_protocol(name).messages]
    if base := next((each for each in known if issubclass(kind, each)), None):
        return base
    candidates = [each for each in known if each.__name__ == kind.__name__] or [
        each for each in known if each.__struct_config__.tag == kind.__struct_config__.tag
    ]
    return next((each for each in candidates if _has_shape(inspect.type_info(kind), inspect.type_info(each))), None)


def _has_shape(copy: inspect.Type, original: inspect.Type) -> bool:
    """Return True if the types are equal but for the identity of their classes."""
    if isinstance(copy, inspect.StructType) and isinstance(original, inspect.StructType):
        fields = {field.name: field.type for field in copy.fields}
        return fields.keys() == {field.name for field in original.fields} and all(
            _has_shape(fields[field.name], field.type) for field in original.fields
        )
    if isinstance(copy, inspect.CollectionType) and isinstance(original, inspect.CollectionType):
        return type(copy) is type(original) and _has_shape(copy.item_type, original.item_type)
    return type(copy) is type(original)  # a message inside a union is recognized when a checker unwraps it
