"""The few frames that travel with every command, written and read without objects of protobuf.

For a frame with a single put in it protobuf's objects cost two to three times as much as its bytes. So messages between
replicas and answers to clients are put together here, byte for byte as protobuf would, and messages are taken apart
here when they look exactly so: fields in ascending order, each once. Of anything else the reader says None, and whoever
asked turns to protobuf, which judges all that is odd or malformed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

_END: Final = 0x7F
"""The highest number that is one byte."""

_VARINT_BITS_MAX: Final = 56
"""Longer numbers than these are left to protobuf, which knows how they wrap."""


class Messages(msgspec.Struct, frozen=True):
    """What `PeerFrame.messages` holds."""

    epoch: int
    messages: list[bytes]
    sent_us: int
    commits: int


# ------------------------------------------------------------------------------------------------------------- writing


_REMEMBERED_MAX: Final = 1 << 14
"""Numbers of one or two bytes, which lengths mostly are, are encoded only once."""


class _Numbers(dict[int, bytes]):
    """Numbers as protobuf writes them."""

    def __missing__(self, number: int) -> bytes:
        if number <= _END:
            encoded = bytes((number,))
        elif number < _REMEMBERED_MAX:
            encoded = bytes((number & _END | 0x80, number >> 7))
        else:
            return bytes((number & _END | 0x80, number >> 7 & _END | 0x80)) + self[number >> 14]
        self[number] = encoded
        return encoded


_number: Final = _Numbers().__getitem__


def encode_messages(epoch: int, messages: Iterable[bytes], sent_us: int, commits: int) -> bytes:
    """`PeerFrame(messages=Messages(epoch, messages, sent_us, commits))`."""
    parts = [b"\x08", _number(epoch)] if epoch else []
    for message in messages:
        parts += (b"\x12", _number(len(message)), message)
    if sent_us:
        parts += (b"\x18", _number(sent_us))
    if commits:
        parts += (b"\x20", _number(commits))
    content = b"".join(parts)
    return b"\x12" + _number(len(content)) + content


def encode_answers(results: Iterable[tuple[int, int, bytes]], read_results: Iterable[tuple[int, bytes]]) -> bytes:
    """A `ServerFrame` of `RunResult` (first sequence, count, results) and `ReadResult` (id, results). A number that
    is 0 is written where protobuf would leave it out, which reads the same."""
    frame: list[bytes] = []
    for first, count, answer in results:
        head = b"\x08" + _number(first) + b"\x10" + _number(count) + b"\x1a" + _number(len(answer))
        frame += (b"\x12", _number(len(head) + len(answer)), head, answer)
    for number, answer in read_results:
        head = b"\x08" + _number(number) + b"\x12" + _number(len(answer))
        frame += (b"\x1a", _number(len(head) + len(answer)), head, answer)
    return b"".join(frame)


# ------------------------------------------------------------------------------------------------------------- reading


class _Odd(Exception):
    """Not as it usually looks."""


def _read_long(data: bytes, at: int) -> tuple[int, int]:
    """The number at ``at``, and where it ends."""
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & _END) << shift
        if byte <= _END:
            return value, at
        shift += 7
        if shift >= _VARINT_BITS_MAX:
            raise _Odd


def read_messages(data: bytes) -> Messages | None:
    """What a `PeerFrame` holds, if that is messages; None for any other, and where protobuf must judge."""
    try:
        if data[0] != 0x12:
            return None
        size, at = _read_long(data, 1)
        end = at + size
        if end != len(data):
            return None
        epoch = sent_us = commits = 0
        if at < end and data[at] == 0x08:
            epoch = data[at + 1]
            at += 2
            if epoch > _END:
                epoch, at = _read_long(data, at - 1)
        messages: list[bytes] = []
        while at < end and data[at] == 0x12:
            size = data[at + 1]
            at += 2
            if size > _END:
                size, at = _read_long(data, at - 1)
            messages.append(data[at : at + size])
            at += size
        if at < end and data[at] == 0x18:
            sent_us, at = _read_long(data, at + 1)
        if at < end and data[at] == 0x20:
            commits, at = _read_long(data, at + 1)
    except (IndexError, _Odd):
        return None
    return Messages(epoch, messages, sent_us, commits) if at == end else None
