"""The stored form of the console's saved views."""

from __future__ import annotations

from typing import Final

import msgspec

VIEWS_MAX: Final = 100
"""Every table of runs lists them all."""


class SavedView(msgspec.Struct, frozen=True):
    """A name, and a URL without the console's base path."""

    name: str
    url: str


decode_view: Final = msgspec.msgpack.Decoder(SavedView).decode
