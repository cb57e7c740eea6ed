"""Bugs, planted on purpose: for tests of the tests. Neither an option nor the registry reaches them."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from replica.consensus.composition.sealing import BUGS as ENDING_BUGS
from replica.consensus.interface import Context, Protocol, ProtocolSpec

from .protocol import SdPaxos
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "commands delivered without their order": "every replica delivers them as they come",
    "an order believed before it is decided": "two replicas deliver the same commands in different orders",
    "a snapshot forgets half an entry of the order": "a replica that starts from it passes over commands",
    "what has a place is never filled": "everybody waits for a command that went down with its replica",
    **ENDING_BUGS,
}
"""The bugs by name, with what comes of them."""


def planted(*names: str) -> ProtocolSpec:
    """The protocol with the bugs of these names. Raises `ValueError` for an unknown name."""
    unknown = sorted(set(names) - BUGS.keys())
    if unknown:
        raise ValueError(f"no bug of the name {', '.join(map(repr, unknown))} (there are: {', '.join(sorted(BUGS))})")

    def create(context: Context, options: Any) -> Protocol:
        return SdPaxos(context, options, bugs=frozenset(names))

    return replace(
        PROTOCOL, summary=f"{PROTOCOL.summary} With planted bugs: {', '.join(sorted(names))}.", create=create
    )
