"""HTTP/2 frame constants and encoders (RFC 9113), and gRPC's message prefix."""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

DATA: Final = 0
HEADERS: Final = 1
PRIORITY: Final = 2
RST_STREAM: Final = 3
SETTINGS: Final = 4
PUSH_PROMISE: Final = 5
PING: Final = 6
GOAWAY: Final = 7
WINDOW_UPDATE: Final = 8
CONTINUATION: Final = 9

END_STREAM: Final = 0x01
ACK: Final = 0x01
END_HEADERS: Final = 0x04
PADDED: Final = 0x08
WITH_PRIORITY: Final = 0x20

HEADER_TABLE_SIZE: Final = 1
ENABLE_PUSH: Final = 2
MAX_CONCURRENT_STREAMS: Final = 3
INITIAL_WINDOW_SIZE: Final = 4
MAX_FRAME_SIZE: Final = 5
MAX_HEADER_LIST_SIZE: Final = 6

WINDOW_INITIAL: Final = 65_535
WINDOW_MAX: Final = (1 << 31) - 1
FRAME_SIZE_INITIAL: Final = 1 << 14
"""The maximum frame size until the peer's SETTINGS raise it."""
FRAME_SIZE_LIMIT: Final = (1 << 24) - 1
STREAM_ID_MAX: Final = (1 << 31) - 1

FRAME_HEADER: Final = struct.Struct(">HBBBI")
"""Length (high 16 bits, low 8 bits), type, flags and stream identifier."""
FRAME_HEADER_BYTES: Final = FRAME_HEADER.size

MESSAGE_PREFIX: Final = struct.Struct(">BI")
"""The compressed flag and length that precede a gRPC message."""
MESSAGE_PREFIX_BYTES: Final = MESSAGE_PREFIX.size

FRAME_AND_PREFIX: Final = struct.Struct(">HBBBIBI")
"""Both of the above, for a DATA frame that holds exactly one message."""
FRAME_AND_PREFIX_BYTES: Final = FRAME_AND_PREFIX.size


class ErrorCode(IntEnum):
    """The error codes of RST_STREAM and GOAWAY (RFC 9113, section 7)."""

    NO_ERROR = 0x0
    PROTOCOL_ERROR = 0x1
    INTERNAL_ERROR = 0x2
    FLOW_CONTROL_ERROR = 0x3
    SETTINGS_TIMEOUT = 0x4
    STREAM_CLOSED = 0x5
    FRAME_SIZE_ERROR = 0x6
    REFUSED_STREAM = 0x7
    CANCEL = 0x8
    COMPRESSION_ERROR = 0x9
    CONNECT_ERROR = 0xA
    ENHANCE_YOUR_CALM = 0xB
    INADEQUATE_SECURITY = 0xC
    HTTP_1_1_REQUIRED = 0xD


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encode a frame."""
    size = len(payload)
    return FRAME_HEADER.pack(size >> 8, size & 0xFF, kind, flags, stream) + payload


def number(value: int) -> bytes:
    """Encode a 32-bit unsigned integer."""
    return value.to_bytes(4, "big")


def headers(stream: int, block: bytes, *, end: bool, frame_bytes_max: int) -> bytes:
    """Encode a header block as a HEADERS frame and any CONTINUATION frames."""
    flags = END_STREAM if end else 0
    if len(block) <= frame_bytes_max:
        return frame(HEADERS, flags | END_HEADERS, stream, block)
    pieces = [block[at : at + frame_bytes_max] for at in range(0, len(block), frame_bytes_max)]
    return b"".join(
        (
            frame(HEADERS, flags, stream, pieces[0]),
            *(frame(CONTINUATION, 0, stream, piece) for piece in pieces[1:-1]),
            frame(CONTINUATION, END_HEADERS, stream, pieces[-1]),
        )
    )


def settings(values: dict[int, int]) -> bytes:
    """Encode a SETTINGS frame."""
    return frame(SETTINGS, 0, 0, b"".join(struct.pack(">HI", *item) for item in values.items()))
