"""The record that holds the position of a totally ordered state, and the version of its layout."""

from __future__ import annotations

from typing import Final

import msgspec

from .layout import META, CorruptState, decode_record
from .store import Reader, Store

FORMAT: Final = 2
"""Version of the layout of the state. A replica refuses a state of another one."""

_KEY: Final = b"state"


class _Meta(msgspec.Struct, array_like=True):
    format: int
    applied: int
    revision: int
    compacted: int
    gc_floor: int


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(_Meta)


def read_meta(reader: Reader) -> _Meta:
    """Return the record, which is all zeros for an empty store. Raises `CorruptState`."""
    data = reader.get(META, _KEY)
    meta = _Meta(FORMAT, 0, 0, 0, 0) if data is None else decode_record(_decoder, META, _KEY, data)
    if meta.format != FORMAT:
        raise CorruptState(META, _KEY, f"the layout is version {meta.format}, this program reads {FORMAT}")
    return meta


def write_meta(store: Store, applied: int, revision: int, compacted: int, gc_floor: int) -> None:
    """Replace the record."""
    store.put(META, _KEY, _encode(_Meta(FORMAT, applied, revision, compacted, gc_floor)))


def has_meta(reader: Reader) -> bool:
    """Return True if ``reader`` holds a totally ordered state, and not an empty or a per-object one."""
    return reader.get(META, _KEY) is not None
