"""Encoding of log slot values: a batch of commands, a no-op, or the seal that ends an epoch.

The leader that first proposes a value encodes it once. The same bytes are replicated, stored and served in catch-up;
followers decode them only on delivery. Tags are part of the wire and disk format: they are never reused, and fields are
only appended, with defaults.
"""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Command, Configuration


class Batch(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """An ordered batch of commands. An empty batch is a no-op."""

    commands: tuple[Command, ...] = ()


class Seal(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The end of the epoch, with the configuration of the next."""

    configuration: Configuration


_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Batch | Seal] = msgspec.msgpack.Decoder(Batch | Seal)

decode_batch: Final = msgspec.msgpack.Decoder(Batch).decode
"""A cheaper `decode_value` for values that cannot be seals."""

NOOP: Final = _encoder.encode(Batch())
"""The value that fills a gap, or opens a term."""

_SEAL_PREFIX: Final = b"\x92\x02"
"""The first bytes of every encoded `Seal`: a MessagePack array of two, then the tag."""


def encode_batch(commands: tuple[Command, ...]) -> bytes:
    """Encode a slot value that holds `commands`."""
    return _encoder.encode(Batch(commands))


def encode_seal(configuration: Configuration) -> bytes:
    """Encode a slot value that ends the epoch."""
    return _encoder.encode(Seal(configuration))


def is_seal(value: bytes) -> bool:
    """Return True if `value` is a seal, without decoding it."""
    return value.startswith(_SEAL_PREFIX)


def decode_value(value: bytes) -> Batch | Seal:
    """Decode a slot value. Raises `msgspec.DecodeError`."""
    return _decoder.decode(value)
