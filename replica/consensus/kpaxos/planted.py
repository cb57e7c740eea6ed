"""Planted bugs of KPaxos, as overrides for tests to catch."""

from __future__ import annotations

from typing import Final
from zlib import crc32

from replica.consensus.composition.planted import BUGS as SEALING_BUGS
from replica.consensus.interface import Command, ProtocolSpec
from replica.consensus.planting import bug, with_bugs

from .protocol import KPaxos
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "a key in two groups": "two logs order the commands of one key independently",
    "vote counted before its sync": "a group's log counts a vote that can still be lost",
    **SEALING_BUGS,
}
"""The effect of each bug, by name."""


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, KPaxos, BUGS, names)


@bug("a key in two groups")
class RoutingBySession(KPaxos):
    def _route(self, key: bytes, command: Command) -> None:
        self._offer((crc32(key) + command.session % 2) % len(self._names), (command,))
