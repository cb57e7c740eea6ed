"""The record of where each metadata store keeps its files, and of the consoles that serve them.

Clients send their credentials to these consoles, so the record is a system key, which no client can write. Earlier
releases replicate it and ignore it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from .layout import HISTORY, decode_record
from .operations import SYSTEM_PREFIX, Put

if TYPE_CHECKING:
    from .machine import StateMachine

KEY: Final = SYSTEM_PREFIX + b"artifact-roots"

CONSOLES_MAX: Final = 16
URL_CHARACTERS_MAX: Final = 1024

_ROOT: Final = re.compile(r"(?:file:///|(?!file:|https?:)[a-z][a-z0-9+.-]*://)(?:[^\x00-\x1f]*/)?")
_CONSOLE: Final = re.compile(r"https?://(?:[\w.-]+|\[[0-9a-fA-F:.]+\])(?::(?P<port>[0-9]{1,5}))?[/\w.~-]*", re.ASCII)


class RootRecord(msgspec.Struct, frozen=True, array_like=True):
    """The artifact root of one metadata store. An empty ``root`` says that there is none."""

    root: str = ""
    """An absolute URI with a final slash, as the consoles name it."""
    consoles: tuple[str, ...] = ()
    """URLs, in the order in which clients try them."""

    def problem(self) -> str:
        """Return why the record is invalid; empty if it is valid."""
        if (self.root or self.consoles) and (len(self.root) > URL_CHARACTERS_MAX or not _ROOT.fullmatch(self.root)):
            return f"an artifact root is an absolute directory or the URL of an object store, not {self.root!r}"
        if len(self.consoles) > CONSOLES_MAX:
            return f"a store has at most {CONSOLES_MAX} consoles"
        return next(filter(None, map(console_url_problem, self.consoles)), "")


def console_url_problem(url: str) -> str:
    """Return why a text is not the URL of a console; empty if it is one."""
    match = _CONSOLE.fullmatch(url)
    if match is None or len(url) > URL_CHARACTERS_MAX or not 0 < int(match["port"] or 1) < 1 << 16:
        return f"the URL of a console is http[s]://HOST[:PORT][/PATH], not {url!r}"
    return ""


_decoder: Final = msgspec.msgpack.Decoder(dict[str, RootRecord])


def decode_roots(value: bytes) -> Mapping[str, RootRecord]:
    """Return the records in the value of `KEY`, by key prefix. Raises `CorruptState`."""
    return decode_record(_decoder, HISTORY, KEY, value)


def read_roots(machine: StateMachine) -> Mapping[str, RootRecord]:
    """Return the records by key prefix. Raises `CorruptState`."""
    item = machine.history.latest(KEY)
    return {} if item is None else decode_roots(item.value)


def put_root(machine: StateMachine, prefix: str, record: RootRecord) -> Put:
    """Return the system operation that sets one record, unless any has changed meanwhile."""
    item = machine.history.latest(KEY)
    value = msgspec.msgpack.encode({**read_roots(machine), prefix: record})
    return Put(KEY, value, if_revision=0 if item is None else item.mod_revision)
