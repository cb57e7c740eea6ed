"""Planted bugs of ABD: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.interface import NO_TICKET, ProtocolSpec, Ticket
from replica.consensus.planting import bug, with_bugs

from .messages import Stamp, StoreItem
from .operations import Operation
from .protocol import PROTOCOL, Abd
from .registers import RegisterStore

BUGS: Final[dict[str, str]] = {
    "versions without writer id": "two writers choose the same version for different values",
    "reader without write-back": "a read returns a value that a later read does not find",
    "acknowledged before its sync": "an acknowledged write is lost in a power failure",
    "a stamp shared by two writes": "two concurrent writes through one replica choose the same stamp",
    "stamps used again after a crash": "a restarted replica reuses the stamp of a write that is still in flight",
}
"""The consequence of each bug, by name. `replica.consensus.handover.planted` has those of reconfiguration."""


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, Abd, BUGS | HANDOVER_BUGS, names)


@bug("versions without writer id")
class _AnonymousStamps(Abd):
    def _mint(self, key: bytes, highest: Stamp) -> Stamp:
        return Stamp(super()._mint(key, highest).counter, 0, 0)


@bug("reader without write-back")
class _NoWriteBack(Abd):
    def _needs_write_back(self, operation: Operation) -> bool:
        return False


@bug("acknowledged before its sync")
class _EarlyAck(RegisterStore):
    def hold(self, item: StoreItem) -> Ticket:
        super().hold(item)
        return NO_TICKET


@bug("a stamp shared by two writes")
class _SharedStamps(Abd):
    def _mint(self, key: bytes, highest: Stamp) -> Stamp:
        self._counters_in_use[key] = (0, self._counters_in_use[key][1])
        return super()._mint(key, highest)


@bug("stamps used again after a crash")
class _ReusedStamps(Abd):
    def _mint(self, key: bytes, highest: Stamp) -> Stamp:
        return replace(super()._mint(key, highest), incarnation=0)
