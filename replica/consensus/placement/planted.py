"""Planted bugs of VPaxos and WanKeeper: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.planted import BUGS as SEALING_BUGS
from replica.consensus.interface import Command, Frontier, ProtocolSpec
from replica.consensus.planting import bug, with_bugs

from .locations import Entry, KeyLocations, Location
from .protocol import RegionalLogs
from .relays import LocalLog

BUGS: Final[dict[str, str]] = {
    "an arrival does not wait for the departure": "writes in the old log are lost at a replica whose new log is ahead",
    "a key is taken away at once": "it is revoked with commits in flight, which only some replicas execute",
    "a snapshot does not say where keys live": "a replica that restarts from it confuses strays and valid commands",
    "a proposal is relayed before it is decided": "with f_z = 0, other regions execute what a later leader replaces",
    **SEALING_BUGS,
}
"""The consequence of each bug, by name."""


def planted(*names: str, base: ProtocolSpec) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(base, base.create, BUGS, names)


@bug("an arrival does not wait for the departure")
class _EarlyArrival(KeyLocations):
    def _may_deliver(self, content: list[Entry | Command]) -> bool:
        return True


@bug("a key is taken away at once")
class _ImmediateRevocation(KeyLocations):
    def _implicit_departure(self, location: Location, position: int) -> int:
        return super()._implicit_departure(location, position) or self.delivered[location.log]


@bug("a snapshot does not say where keys live")
class _IgnoredMark(RegionalLogs):
    def _begin(self, applied: Frontier, snapshot: Frontier, mark: bytes) -> None:
        super()._begin(applied, snapshot, b"")


@bug("a proposal is relayed before it is decided")
class _EarlyRelay(LocalLog):
    def _values_from(self, first: int) -> tuple[bytes, ...]:
        entry = self._log.window.entries.get(first)
        return () if entry is None else (entry.value,)
