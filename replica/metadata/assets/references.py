"""Resolve printed references to objects: ``Type:name``, ``Type:id``, an id, or the console's ``#number``."""

from __future__ import annotations

import re
from typing import Final

from replica.metadata.errors import NotFound
from replica.metadata.model import SERIAL_BITS, AnyObject, TypeDef
from replica.metadata.objects.reader import ObjectReader
from replica.metadata.storage.keys import type_number

_NUMBER: Final = re.compile(r"#?([0-9]{1,18})")


async def find_reference(reader: ObjectReader, types: list[TypeDef], text: str, revision: int) -> AnyObject | None:
    """Return the object that ``text`` refers to at a revision, or None."""
    types = sorted(types, key=lambda each: each.number)
    if found := await _by_number(reader, types, text, revision):
        return found
    # Both a type's name and an object's may contain a colon, so the text is matched against the known types.
    for typedef in types:
        if text.startswith((f"{typedef.name}:", f"{typedef.name} #")):
            rest = text[len(typedef.name) + 1 :]
            is_id = rest.isdecimal() and len(rest) > len(str(1 << SERIAL_BITS)) - 1
            if is_id and (found := await _by_number(reader, [typedef], rest, revision)):
                return found
            try:
                return await reader.by_name(typedef.name, rest, kind=typedef.kind, at=revision)
            except NotFound:
                if found := await _by_number(reader, [typedef], rest, revision):
                    return found
    return None


async def _by_number(reader: ObjectReader, types: list[TypeDef], text: str, revision: int) -> AnyObject | None:
    """Return the object with an id, or with a serial number, which is unique across all types."""
    match = _NUMBER.fullmatch(text)
    if match is None:
        return None
    number = int(match[1])
    ids = [typedef.number << SERIAL_BITS | number for typedef in types if type_number(number) in {0, typedef.number}]
    return next((each for each in await reader.objects_at(ids, revision) if each is not None), None)
