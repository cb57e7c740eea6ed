"""Bugs, planted on purpose: for tests of the tests. Neither an option nor the registry reaches them."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from replica.consensus.composition.sealing import BUGS as ENDING_BUGS
from replica.consensus.interface import Context, Protocol, ProtocolSpec

from .protocol import Mencius
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "silence taken for a skip": "a replica goes on without the turns that another is about to use",
    **ENDING_BUGS,
}
"""The bugs by name, with what comes of them."""


def planted(*names: str) -> ProtocolSpec:
    """The protocol with the bugs of these names. Raises `ValueError` for an unknown name."""
    unknown = sorted(set(names) - BUGS.keys())
    if unknown:
        raise ValueError(f"no bug of the name {', '.join(map(repr, unknown))} (there are: {', '.join(sorted(BUGS))})")

    def create(context: Context, options: Any) -> Protocol:
        return Mencius(context, options, bugs=frozenset(names))

    return replace(
        PROTOCOL, summary=f"{PROTOCOL.summary} With planted bugs: {', '.join(sorted(names))}.", create=create
    )
