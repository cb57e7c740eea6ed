"""Bugs, planted on purpose: for tests of the tests. Neither an option nor the registry reaches them."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.interface import Context, Protocol, ProtocolSpec

from .protocol import Dynamo
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "acknowledged before its sync": "a write that was answered is gone after a power cut",
    "replicas are never compared": "what a replica missed before another restarted it never learns",
    "stamps begin anew after a restart": "a write is lost to one that it should have replaced",
    "versions without writer id": "two replicas hold different records and take them for the same",
}
"""The bugs by name, with what comes of them; those of changing members are in `succession.planted`."""


def planted(*names: str) -> ProtocolSpec:
    """The protocol with the bugs of these names. Raises `ValueError` for an unknown name."""
    unknown = sorted(set(names) - BUGS.keys() - HANDOVER_BUGS.keys())
    if unknown:
        raise ValueError(f"no bug of the name {', '.join(map(repr, unknown))} (there are: {', '.join(sorted(BUGS))})")

    def create(context: Context, options: Any) -> Protocol:
        return Dynamo(context, options, bugs=frozenset(names))

    return replace(
        PROTOCOL, summary=f"{PROTOCOL.summary} With planted bugs: {', '.join(sorted(names))}.", create=create
    )
