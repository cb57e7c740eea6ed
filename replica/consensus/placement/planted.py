"""Bugs, planted on purpose: for tests of the tests. Neither an option nor the registry reaches them."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from replica.consensus.composition.planted import BUGS as ENDING_BUGS
from replica.consensus.interface import Context, Protocol, ProtocolSpec

BUGS: Final[dict[str, str]] = {
    "an arrival does not wait for the departure": "what was decided in the old log is lost where the new one is ahead",
    "a key is taken away at once": "it is revoked while commits are in flight: some execute them, others do not",
    "a snapshot does not say where keys live": "who restarts on it takes commands for strays, and strays for commands",
    **ENDING_BUGS,
}
"""The bugs by name, with what comes of them."""


def planted(*names: str, base: ProtocolSpec) -> ProtocolSpec:
    """``base`` with the bugs of these names. Raises `ValueError` for an unknown name."""
    unknown = sorted(set(names) - BUGS.keys())
    if unknown:
        raise ValueError(f"no bug of the name {', '.join(map(repr, unknown))} (there are: {', '.join(sorted(BUGS))})")

    def create(context: Context, options: Any) -> Protocol:
        return base.create(context, options, bugs=frozenset(names))  # type: ignore[call-arg]

    return replace(base, summary=f"{base.summary} With planted bugs: {', '.join(sorted(names))}.", create=create)
