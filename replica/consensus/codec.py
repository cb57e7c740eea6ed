"""MessagePack serialization of the messages and durable records that a protocol declares.

Bytes that do not decode raise `MalformedValue`. The caller decides what follows: a frame is dropped, whereas a record
is treated as corrupt, never as absent: it may have held a vote.
"""

from __future__ import annotations

from functools import reduce
from operator import or_
from typing import Any

import msgspec

from .interface import Message, ProtocolSpec, Record


class MalformedValue(ValueError):
    """Bytes that are not a message or record of the protocol."""


class Codec:
    """Stateless encoder and decoder for one protocol."""

    def __init__(self, spec: ProtocolSpec) -> None:
        encoder = msgspec.msgpack.Encoder()
        self.encode = encoder.encode
        self._messages: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(_union(spec.messages))
        self._records: dict[str, msgspec.msgpack.Decoder[Any]] = {}
        for table, declared in spec.tables.items():
            types = declared if isinstance(declared, tuple) else (declared,)
            self._records[table] = msgspec.msgpack.Decoder(_union(types))

    def decode_message(self, data: bytes) -> Message:
        """Decode a message. Raises `MalformedValue`."""
        try:
            message: Message = self._messages.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise MalformedValue(str(error)) from None
        return message

    def decode_record(self, table: str, data: bytes) -> Record:
        """Decode a record of `table`. Raises `MalformedValue`, or `KeyError` for an undeclared table."""
        try:
            record: Record = self._records[table].decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise MalformedValue(str(error)) from None
        return record


def _union(types: tuple[type[Any], ...]) -> Any:
    return reduce(or_, types) if types else msgspec.Raw
