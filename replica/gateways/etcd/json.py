"""JSON encoding of protobuf messages, compatible with etcd's gRPC gateway.

Fields use their protobuf names, or camel case. Bytes are base64, 64-bit integers are strings, and unset fields are
omitted. Unknown fields are ignored.

After a restore, revisions and lease ids have 16 digits. Some JSON libraries write only 14, so such a number is refused.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from .responses import EncodedResponse
from .services import SerializedMessage

INLINE_BYTES_MAX: Final = 16 << 10
"""A response up to this size is converted on the event loop."""

DEPTH_MAX: Final = 32
"""The deepest nesting of messages."""

MESSAGES_MAX: Final = 8192
"""Messages in one request, including nested ones. Parsing blocks the event loop."""

_SPACE: Final = re.compile(r"\s*")

_SCIENTIFIC: Final = re.compile(r"-?([1-9])\.([0-9]+)[eE]\+?0*([0-9]{1,2})")

ROUNDED_EXPONENT_MIN: Final = 14
"""A number below 10^14 has at most 14 digits, which every library writes. So ``1.5e+06`` is exact."""

_IDENTIFIERS: Final = re.compile(r"(\w+_)?revision|rev|lease|ID")
"""The fields in which a nearby number means something else. In a limit or a TTL, rounding does no harm."""

_INTEGERS: Final = frozenset(
    {FieldDescriptor.TYPE_INT64, FieldDescriptor.TYPE_UINT64, FieldDescriptor.TYPE_INT32, FieldDescriptor.TYPE_UINT32}
)


class MalformedRequest(ValueError):
    """The request body is not a valid message."""


class _Fraction(float):
    """A number with a fraction or an exponent, and how it was written."""

    text: str

    def __init__(self, text: str) -> None:
        self.text = text


def write(message: Message) -> bytes:
    """Encode a message on one line."""
    return dump(MessageToDict(message, preserving_proto_field_name=True))


class ResponseWriter:
    """Encodes the responses of handlers. Large ones are converted on a thread, one at a time to bound the memory."""

    def __init__(self) -> None:
        self._converting = asyncio.Lock()

    async def write(self, response: Message | EncodedResponse | SerializedMessage) -> bytes:
        """Return the response as JSON. Raises `RpcError`."""
        if isinstance(response, EncodedResponse):
            try:
                return await self._convert(response.decoded, response.body.size)
            finally:
                response.release()
        if isinstance(response, SerializedMessage):
            return await self._convert(partial(response.kind.FromString, response.data), len(response.data))
        return write(response)

    async def _convert(self, decode: Callable[[], Message], size: int) -> bytes:
        if size <= INLINE_BYTES_MAX:
            return write(decode())
        async with self._converting:
            return await asyncio.to_thread(write, decode())


def dump(fields: dict[str, Any]) -> bytes:
    """Encode without whitespace, as etcd does: scripts match on substrings."""
    return json.dumps(fields, separators=(",", ":"), ensure_ascii=False).encode()


def read(text: bytes, kind: type[Message]) -> Iterator[Message]:
    """Yield the consecutive messages in ``text``; empty text is one empty message. Raises `MalformedRequest`."""
    try:
        rest = text.decode().strip()
    except UnicodeDecodeError as error:
        raise MalformedRequest(f"the request is not UTF-8: {error}") from None
    decoder = json.JSONDecoder(parse_float=_Fraction)
    parser = _MessageParser()
    if not rest:
        yield kind()
    position = 0
    while position < len(rest):
        try:
            fields, end = decoder.raw_decode(rest, position)
        except (ValueError, RecursionError) as error:
            raise MalformedRequest(f"the request is not valid JSON: {error}") from None
        message = kind()
        parser.fill(message, fields, DEPTH_MAX)
        yield message
        found = _SPACE.match(rest, end)
        position = end if found is None else found.end()


class _MessageParser:
    """Fills messages from parsed JSON, within one request's `MESSAGES_MAX`."""

    def __init__(self) -> None:
        self._messages_left = MESSAGES_MAX

    def fill(self, message: Message, fields: Any, depth: int) -> None:
        """Set the fields of a message. Raises `MalformedRequest`."""
        if not isinstance(fields, dict):
            raise MalformedRequest(f"{message.DESCRIPTOR.name}: expected an object")
        if not depth:
            raise MalformedRequest(f"{message.DESCRIPTOR.name}: messages are nested more than {DEPTH_MAX} deep")
        if not self._messages_left:
            raise MalformedRequest(f"a request has at most {MESSAGES_MAX} messages, including nested ones")
        self._messages_left -= 1
        for name, value in fields.items():
            field = message.DESCRIPTOR.fields_by_name.get(name) or message.DESCRIPTOR.fields_by_camelcase_name.get(name)
            if field is None or value is None:
                continue
            try:
                self._set(message, field, value, depth)
            except MalformedRequest:
                raise
            except (ValueError, TypeError) as error:
                raise MalformedRequest(f"{message.DESCRIPTOR.name}.{field.name}: {error}") from None

    def _set(self, message: Message, field: Any, value: Any, depth: int) -> None:
        repeated = isinstance(value, list)
        if repeated != _is_repeated(message, field):
            raise ValueError("unexpected list" if repeated else "expected a list")
        if field.type == FieldDescriptor.TYPE_MESSAGE:
            if repeated:
                for each in value:
                    self.fill(getattr(message, field.name).add(), each, depth - 1)
            else:
                inner = getattr(message, field.name)
                inner.SetInParent()
                self.fill(inner, value, depth - 1)
        elif repeated:
            getattr(message, field.name).extend([_scalar(field, each) for each in value])
        else:
            setattr(message, field.name, _scalar(field, value))


def _is_repeated(message: Message, field: FieldDescriptor) -> bool:
    return hasattr(getattr(message, field.name), "extend")


def _scalar(field: Any, value: Any) -> Any:
    if field.type == FieldDescriptor.TYPE_BYTES:
        try:
            # The JSON mapping of protobuf allows either alphabet, with or without padding.
            padded = value + "=" * (-len(value) % 4)
            return base64.b64decode(padded.replace("-", "+").replace("_", "/"), validate=True)
        except binascii.Error as error:
            raise ValueError(f"illegal base64 data: {error}") from None
    if field.type in _INTEGERS:
        if isinstance(value, str | _Fraction) and _IDENTIFIERS.fullmatch(field.name):
            _require_all_digits(value if isinstance(value, str) else value.text)
        if isinstance(value, str):
            return int(value) if value.strip() == value and value.isascii() and "_" not in value else int("")
        if isinstance(value, bool) or (isinstance(value, float) and not value.is_integer()):
            raise ValueError("expected a whole number")
        return int(value)
    if field.type == FieldDescriptor.TYPE_ENUM and isinstance(value, str):
        assert field.enum_type is not None
        known = field.enum_type.values_by_name.get(value)
        if known is None:
            raise ValueError(f"unknown enum value {value!r}")
        return known.number
    return value


def _require_all_digits(text: str) -> None:
    """Raise `ValueError` if a number is written with fewer digits than it has, as ``1.7989709233383e+15`` is."""
    if (match := _SCIENTIFIC.fullmatch(text)) is None:
        return
    written, exponent = 1 + len(match[2]), int(match[3])
    if exponent >= ROUNDED_EXPONENT_MIN and written <= exponent and match[2] != "0":  # 1.0e18 stands for "no bound"
        raise ValueError(
            f"{text} has only {written} of its {exponent + 1} digits, so the client's JSON library has rounded it; "
            "nothing was done. Revisions and lease ids are this long after a restore or a recovery. Send them as the "
            "strings that you received, or restore the original backup again with --revision-gap"
        )
