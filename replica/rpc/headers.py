"""Encodes and decodes gRPC headers and trailers with HPACK (RFC 7541), and caches the results.

**Sent blocks** neither read nor change HPACK's dynamic table, so a block encoded once by `hpack` can be reused.

**Received blocks** may use the dynamic table, which `hpack` maintains. We advertise a table size of 0, after which the
peer's blocks are self-contained too. `BlockReader` detects such blocks from the first bytes of their fields, and caches
only those. A peer's table keeps its 4 KiB until the peer shrinks it, because nginx acknowledges the size of 0 but never
sends the table size update that should follow. After that acknowledgement, an update to any other size is refused.
"""

from __future__ import annotations

import logging
import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Generic, TypeVar
from urllib.parse import unquote_to_bytes

from hpack import Decoder, Encoder, HPACKError, OversizedHeaderListError

from .bounds import CACHED_BLOCK_BYTES_MAX, CACHED_BLOCKS_MAX, DETAILS_CHARACTERS_MAX, HEADERS_BYTES_MAX
from .status import Metadata, Status

if not (_hpack := logging.getLogger("hpack")).level:
    # At DEBUG level hpack logs every field, including tokens.
    _hpack.setLevel(logging.INFO)

Fields = list[tuple[bytes, bytes]]

CONTENT_TYPE: Final = b"application/grpc"

TIMEOUT_DIGITS_MAX: Final = 8
LENGTH_DIGITS_MAX: Final = 19

_UNITS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}

_NAME: Final = re.compile(r"[0-9a-z_.\-]+")
_VALUE: Final = re.compile(r"[\x20-\x7e]*")
_PARTIAL_ESCAPE: Final = re.compile(r"%.?$")
_NAME_RECEIVED: Final = re.compile(rb":?[!#$%&'*+\-.^_`|~0-9a-z]+")
_VALUE_RECEIVED: Final = re.compile(rb"[^\x00\r\n]*")

TABLE_BYTES_INITIAL: Final = 4096
"""The size of HPACK's dynamic table at the start of a connection."""

EMPTY_TABLE_UPDATE: Final = b"\x20"
"""The dynamic table size update to 0 (RFC 7541, 6.3). It must start a header block."""

FIELD_BYTES: Final = 32
"""The overhead of each field in the size of a header list (RFC 9113, 6.5.2)."""

_STATIC_FIELDS: Final = 61
"""The number of entries in HPACK's static table."""

_RESERVED: Final = frozenset({b"te", b"content-type", b"grpc-timeout", b"grpc-encoding", b"grpc-accept-encoding"})
"""Protocol fields that are excluded from request metadata."""

ENCODINGS: Final = frozenset({b"", b"gzip", b"deflate"})
"""The supported compression of received messages. Sent messages are never compressed."""

_RESERVED_IN_RESPONSES: Final = _RESERVED | {b"grpc-status", b"grpc-message"}

_CONNECTION_SPECIFIC: Final = frozenset(
    {b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"}
)
"""HTTP/1.1 fields that HTTP/2 forbids."""


class MalformedHeaders(Exception):
    """A header block decodes but is not a valid request or response. A stream error."""


class OversizedHeaders(Exception):
    """A header list exceeds `HEADERS_BYTES_MAX`. Later blocks can still be decoded."""


class HeaderDecodingAborted(Exception):
    """Decoding stopped at `HEADERS_BYTES_MAX`, so the HPACK state is lost. A connection error."""


class CorruptHeaders(Exception):
    """A header block cannot be decoded, so the HPACK state is lost. A connection error."""


# ------------------------------------------------------------------------------------------------------------- encoding


def _encode(fields: Iterable[tuple[str | bytes, str | bytes]]) -> bytes:
    # Marked as sensitive, a field stays out of the table.
    return Encoder().encode([(name, value, True) for name, value in fields], huffman=False)


def _encoded_metadata(metadata: Metadata) -> list[tuple[str | bytes, str | bytes]]:
    """Validate metadata and convert it to header fields. Raises `ValueError`."""
    fields: list[tuple[str | bytes, str | bytes]] = []
    for name, value in metadata:
        if not _NAME.fullmatch(name) or name.startswith("grpc-"):
            raise ValueError(f"{name!r} is not a valid metadata name: use lower-case letters, digits, '-', '_' and '.'")
        if name.endswith("-bin"):
            if not isinstance(value, bytes):
                raise ValueError(f"metadata {name!r}: the value must be bytes, because the name ends in -bin")
            fields.append((name, b64encode(value).rstrip(b"=")))
            continue
        text = value if isinstance(value, str) else value.decode("latin-1")
        if not _VALUE.fullmatch(text):
            raise ValueError(
                f"metadata {name!r}: the value must be printable ASCII; a name that ends in -bin takes bytes"
            )
        fields.append((name, text))
    return fields


@lru_cache(maxsize=CACHED_BLOCKS_MAX)
def request_block(scheme: str, authority: str, path: str, metadata: Metadata) -> bytes:
    """Encode request headers, without the timeout. Raises `ValueError`."""
    return _encode(
        [
            (":method", "POST"),
            (":scheme", scheme),
            (":path", path),
            (":authority", authority),
            ("te", "trailers"),
            ("content-type", CONTENT_TYPE),
            ("user-agent", "synod-rpc"),
            *_encoded_metadata(metadata),
        ]
    )


@lru_cache(maxsize=CACHED_BLOCKS_MAX)
def timeout_field(timeout_s: float) -> bytes:
    """Encode the ``grpc-timeout`` field, to be appended to a `request_block`."""
    for unit, scale in ((b"u", 1e6), (b"m", 1e3), (b"S", 1.0)):
        amount = int(max(timeout_s, 0.0) * scale)
        if amount < 10**TIMEOUT_DIGITS_MAX:
            return _encode([("grpc-timeout", b"%d%b" % (amount, unit))])
    return b""  # more than three years


@lru_cache(maxsize=CACHED_BLOCKS_MAX)
def response_block(metadata: Metadata) -> bytes:
    """Encode response headers. Raises `ValueError`."""
    return _encode([(":status", "200"), ("content-type", CONTENT_TYPE), *_encoded_metadata(metadata)])


@lru_cache(maxsize=CACHED_BLOCKS_MAX)
def trailers_block(status: int, details: str, trailers: Metadata, *, alone: bool) -> bytes:
    """Encode trailers, or with ``alone`` a Trailers-Only response. Raises `ValueError`."""
    fields: list[tuple[str | bytes, str | bytes]] = []
    if alone:
        fields += [
            (":status", "200"),
            ("content-type", CONTENT_TYPE),
            ("grpc-accept-encoding", "identity,gzip,deflate"),
        ]
    fields.append(("grpc-status", str(int(status))))
    if details:
        fields.append(("grpc-message", percent_encoded(details)))
    return _encode([*fields, *_encoded_metadata(trailers)])


def http_response_block(status: int, headers: Iterable[tuple[str, str]]) -> bytes:
    """Encode the headers of a plain HTTP response."""
    return _encode([(":status", str(status)), *headers])


def percent_encoded(text: str) -> str:
    """Percent-encode a status message as UTF-8, truncated to `DETAILS_CHARACTERS_MAX`."""
    encoded = "".join(
        chr(byte) if 0x20 <= byte <= 0x7E and byte != 0x25 else f"%{byte:02X}"
        for byte in text[:DETAILS_CHARACTERS_MAX].encode("utf-8", "replace")
    )
    return (
        encoded if len(encoded) <= DETAILS_CHARACTERS_MAX else _PARTIAL_ESCAPE.sub("", encoded[:DETAILS_CHARACTERS_MAX])
    )


# ------------------------------------------------------------------------------------------------------------- decoding


@dataclass(frozen=True, slots=True)
class Request:
    """Decoded request headers."""

    path: str
    metadata: Metadata
    timeout_s: float | None
    refusal: tuple[int, str] | None
    """For a request that is not gRPC: the HTTP status and text with which to reject it."""
    encoding: bytes
    """The message compression; empty for none."""
    method: str = "POST"
    authority: str = ""
    content_length: int | None = None


REQUEST_TRAILERS: Final = Request(path="", metadata=(), timeout_s=None, refusal=None, encoding=b"")
"""Stands for any block without pseudo-header fields. No handler uses the fields of a request's trailers."""


@dataclass(frozen=True, slots=True)
class ResponseHead:
    """Decoded response headers or trailers."""

    http_status: int | None
    """None in trailers."""
    is_grpc: bool
    """Whether the content type is gRPC's."""
    status: Status | None
    """None in initial headers."""
    details: str
    metadata: Metadata
    encoding: bytes = b""


NO_RESPONSE: Final = ResponseHead(http_status=None, is_grpc=True, status=None, details="", metadata=())
"""The placeholder for server streams, which expect no response headers."""


def _encoding(fields: dict[bytes, bytes]) -> bytes:
    name = fields.get(b"grpc-encoding", b"")
    return b"" if name == b"identity" else name


def _metadata(fields: Fields, reserved: frozenset[bytes]) -> Metadata:
    found: list[tuple[str, str | bytes]] = []
    for name, value in fields:
        if name in reserved or name[0] == 0x3A:
            continue
        if name.endswith(b"-bin"):
            for part in value.split(b","):
                try:
                    found.append((name.decode(), b64decode(part + b"=" * (-len(part) % 4), validate=True)))
                except Base64Error as error:
                    raise MalformedHeaders(f"{name.decode()} is not base64") from error
        else:
            found.append((name.decode(), value.decode("latin-1")))
    return tuple(found)


def _timeout(value: bytes) -> float:
    digits, unit = value[:-1], value[-1:]
    if unit not in _UNITS or not digits.isdigit() or len(digits) > TIMEOUT_DIGITS_MAX:
        raise MalformedHeaders("grpc-timeout is not a number and a unit")
    return int(digits) * _UNITS[unit]


def _content_length(fields: Fields) -> int:
    value, *others = {value for name, value in fields if name == b"content-length"}
    if others or not value.isdigit() or len(value) > LENGTH_DIGITS_MAX:
        raise MalformedHeaders("content-length is not one number")
    return int(value)


def _pseudo_headers(fields: Fields, known: frozenset[bytes]) -> dict[bytes, bytes]:
    """Return the pseudo-header fields. They must be known, unique, and precede all other fields."""
    found: dict[bytes, bytes] = {}
    others = False
    for name, value in fields:
        if name[0] == 0x3A:
            if others or name in found or name not in known:
                raise MalformedHeaders(f"{name.decode()} is unknown, repeated or out of place")
            found[name] = value
        else:
            others = True
    return found


_REQUEST_PSEUDO_HEADERS: Final = frozenset({b":method", b":scheme", b":path", b":authority"})
_RESPONSE_PSEUDO_HEADERS: Final = frozenset({b":status"})


def read_request(fields: Fields) -> Request:
    """Parse request headers or trailers. Raises `MalformedHeaders`."""
    pseudo = _pseudo_headers(fields, _REQUEST_PSEUDO_HEADERS)
    if not pseudo:
        return REQUEST_TRAILERS
    path = pseudo.get(b":path", b"")
    if b":method" not in pseudo or b":scheme" not in pseudo or not path:
        raise MalformedHeaders("a request without :method, :scheme or :path")
    others = dict(fields)
    if others.get(b"te", b"trailers") != b"trailers":
        raise MalformedHeaders("te must be trailers")
    refusal = None
    content_type = others.get(b"content-type", b"")
    if pseudo[b":method"] != b"POST":
        refusal = 405, "This port speaks gRPC, which allows only POST.\n"
    elif not content_type.startswith(CONTENT_TYPE) or content_type[len(CONTENT_TYPE) :][:1] not in {b"", b"+", b";"}:
        refusal = 415, "This port speaks gRPC: content-type must be application/grpc.\n"
    timeout = others.get(b"grpc-timeout")
    return Request(
        path=path.decode("latin-1"),
        metadata=_metadata(fields, _RESERVED),
        timeout_s=None if timeout is None else _timeout(timeout),
        refusal=refusal,
        encoding=_encoding(others),
        method=pseudo[b":method"].decode("latin-1"),
        authority=pseudo.get(b":authority", b"").decode("latin-1"),
        content_length=_content_length(fields) if b"content-length" in others else None,
    )


def read_response(fields: Fields) -> ResponseHead:
    """Parse response headers or trailers. Raises `MalformedHeaders`."""
    pseudo = _pseudo_headers(fields, _RESPONSE_PSEUDO_HEADERS)
    others = dict(fields)
    http_status = pseudo.get(b":status")
    if http_status is not None and not (http_status.isdigit() and len(http_status) == 3):
        raise MalformedHeaders(":status is not a three-digit number")
    code, status = others.get(b"grpc-status"), None
    if code is not None:
        try:
            status = Status(int(code))
        except ValueError:
            status = Status.UNKNOWN
    return ResponseHead(
        http_status=None if http_status is None else int(http_status),
        is_grpc=others.get(b"content-type", b"").startswith(CONTENT_TYPE),
        status=status,
        details=unquote_to_bytes(others.get(b"grpc-message", b"")).decode("utf-8", "replace"),
        metadata=_metadata(fields, _RESERVED_IN_RESPONSES),
        encoding=_encoding(others),
    )


# ----------------------------------------------------------------------------------------------------------- the reader


def independent_fields(block: bytes, table_size: int) -> list[bytes] | None:
    """Split a block into encoded fields. Return None if it uses the dynamic table or is corrupt."""
    pieces = []
    at, end = 0, len(block)
    while at < end:
        start, first = at, block[at]
        at += 1
        if first >= 0x80:
            # An indexed field, with a 7-bit index.
            if not 0x80 < first <= 0x80 + _STATIC_FIELDS:
                return None
            pieces.append(block[start:at])
            continue
        if first >= 0x40:
            # A literal with incremental indexing, which has no effect on a table of size 0.
            if table_size:
                return None
            index, prefix_max = first & 0x3F, 0x3F
        elif first >= 0x20:
            return None
        else:
            index, prefix_max = first & 0x0F, 0x0F
        if index == prefix_max:
            if at == end or block[at] >= 0x80:
                return None
            index += block[at]
            at += 1
        if index > _STATIC_FIELDS:
            return None
        for _ in range(1 if index else 2):
            if at >= end:
                return None
            length, more, shift = block[at] & 0x7F, 0x80, 0
            at += 1
            while length >= 0x7F and more >= 0x80:
                if at >= end or shift > 14:
                    return None
                more = block[at]
                length += (more & 0x7F) << shift
                shift += 7
                at += 1
            at += length
        if at > end:
            return None
        pieces.append(block[start:at])
    return pieces


def _requests_table(block: bytes) -> bool:
    """Return True if a block has a table size update above 0. Updates come first, and begin with the bits 001."""
    rest = block.lstrip(EMPTY_TABLE_UPDATE)
    return bool(rest) and rest[0] >> 5 == 1


T = TypeVar("T")


class BlockReader(Generic[T]):
    """Decodes the header blocks of one connection. It must see every uncached block, in order."""

    def __init__(self, read: Callable[[Fields], T]) -> None:
        self._read = read
        self._decoder = Decoder(HEADERS_BYTES_MAX)
        self._plain = Decoder(HEADERS_BYTES_MAX)
        """Decodes single fields that do not use the dynamic table."""
        self.known: dict[bytes, T] = {}
        """The cache of parsed self-contained blocks."""
        self._fields: dict[bytes, tuple[bytes, bytes]] = {}
        self.settings_acknowledged = False
        """The peer knows that the table's limit is 0."""

    def read(self, block: bytes) -> T:
        """Decode and parse a block. Raises any of this module's four exceptions."""
        try:
            decoder = self._decoder
            table_size = decoder.header_table_size
            pieces = independent_fields(block, table_size)
            if pieces is None:
                if self.settings_acknowledged and _requests_table(block):
                    raise CorruptHeaders("a table size update exceeds SETTINGS_HEADER_TABLE_SIZE")
                decoded = decoder.decode(block, raw=True)
                if decoder.header_table_size and not table_size:
                    self.known.clear()  # blocks that added to a table of size 0 have an effect again
                return self._read(_validate_fields(decoded))
            if len(block) + FIELD_BYTES * len(pieces) > HEADERS_BYTES_MAX:
                raise OversizedHeaders
            fields, size = [], 0
            for piece in pieces:
                field = self._fields.get(piece)
                if field is None:
                    field = self._field(piece)
                fields.append(field)
                size += len(field[0]) + len(field[1]) + FIELD_BYTES
        except OversizedHeaderListError:
            raise HeaderDecodingAborted from None
        except (HPACKError, UnicodeDecodeError, IndexError) as error:
            raise CorruptHeaders(str(error)) from None
        if size > HEADERS_BYTES_MAX:
            raise OversizedHeaders
        found = self._read(_validate_fields(fields))
        if len(block) <= CACHED_BLOCK_BYTES_MAX:
            if len(self.known) >= CACHED_BLOCKS_MAX:
                self.known.clear()
            self.known[block] = found
        return found

    def _field(self, piece: bytes) -> tuple[bytes, bytes]:
        ((name, value),) = self._plain.decode(piece, raw=True)
        field = bytes(name), bytes(value)
        if len(piece) <= CACHED_BLOCK_BYTES_MAX:
            if len(self._fields) >= CACHED_BLOCKS_MAX:
                self._fields.clear()
            self._fields[piece] = field
        return field


def _validate_fields(fields: Iterable[tuple[bytes, bytes]]) -> Fields:
    found = []
    for name, value in fields:
        if not _NAME_RECEIVED.fullmatch(name) or not _VALUE_RECEIVED.fullmatch(value) or name in _CONNECTION_SPECIFIC:
            raise MalformedHeaders("a field that HTTP/2 does not allow")
        found.append((bytes(name), bytes(value)))
    return found
