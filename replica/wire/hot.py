"""Hand-written protobuf encoding and decoding for the frames on the hot path.

For a frame with one put, protobuf's objects cost two to three times as much as building the bytes. So peer messages and
client results are encoded here, exactly as protobuf would. The decoder accepts only that canonical form, with fields in
ascending order and each once. For anything else it returns None, and the caller falls back to protobuf.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

_END: Final = 0x7F
"""The largest one-byte varint."""

_VARINT_BITS_MAX: Final = 56
"""Longer numbers than these are left to protobuf, which knows how they wrap."""


class Messages(msgspec.Struct, frozen=True):
    """The content of `PeerFrame.messages`."""

    epoch: int
    messages: list[bytes]
    sent_us: int
    commits: int


# ------------------------------------------------------------------------------------------------------------- writing


_REMEMBERED_MAX: Final = 1 << 14
"""Numbers of one or two bytes, which lengths mostly are, are encoded only once."""


class _VarintCache(dict[int, bytes]):
    """Maps integers to their varint encoding."""

    def __missing__(self, number: int) -> bytes:
        if number <= _END:
            encoded = bytes((number,))
        elif number < _REMEMBERED_MAX:
            encoded = bytes((number & _END | 0x80, number >> 7))
        else:
            return bytes((number & _END | 0x80, number >> 7 & _END | 0x80)) + self[number >> 14]
        self[number] = encoded
        return encoded


_varint: Final = _VarintCache().__getitem__


def encode_messages(epoch: int, messages: Iterable[bytes], sent_us: int, commits: int) -> bytes:
    """`PeerFrame(messages=Messages(epoch, messages, sent_us, commits))`."""
    parts = [b"\x08", _varint(epoch)] if epoch else []
    for message in messages:
        parts += (b"\x12", _varint(len(message)), message)
    if sent_us:
        parts += (b"\x18", _varint(sent_us))
    if commits:
        parts += (b"\x20", _varint(commits))
    content = b"".join(parts)
    return b"\x12" + _varint(len(content)) + content


def encode_answers(results: Iterable[tuple[int, int, bytes]], read_results: Iterable[tuple[int, bytes]]) -> bytes:
    """A `ServerFrame` of `RunResult` (first sequence, count, results) and `ReadResult` (id, results). A number that
    is 0 is written where protobuf would leave it out, which reads the same."""
    frame: list[bytes] = []
    for first, count, answer in results:
        head = b"\x08" + _varint(first) + b"\x10" + _varint(count) + b"\x1a" + _varint(len(answer))
        frame += (b"\x12", _varint(len(head) + len(answer)), head, answer)
    for number, answer in read_results:
        head = b"\x08" + _varint(number) + b"\x12" + _varint(len(answer))
        frame += (b"\x1a", _varint(len(head) + len(answer)), head, answer)
    return b"".join(frame)


# ------------------------------------------------------------------------------------------------------------- reading


class _UnusualEncoding(Exception):
    """The frame is not in canonical form."""


def _read_long(data: bytes, at: int) -> tuple[int, int]:
    """Decode the varint at ``at``, and return it with its end offset."""
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & _END) << shift
        if byte <= _END:
            return value, at
        shift += 7
        if shift >= _VARINT_BITS_MAX:
            raise _UnusualEncoding


def read_messages(data: bytes) -> Messages | None:
    """Decode a canonical `PeerFrame` of messages; None for any other input."""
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
    except (IndexError, _UnusualEncoding):
        return None
    return Messages(epoch, messages, sent_us, commits) if at == end else None
