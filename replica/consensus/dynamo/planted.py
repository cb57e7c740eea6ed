"""Planted bugs of Dynamo: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from replica.consensus.abd.messages import Stamp
from replica.consensus.abd.operations import Operation
from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.interface import ProtocolSpec
from replica.consensus.planting import bug, with_bugs

from .anti_entropy import AntiEntropy
from .protocol import Dynamo
from .specification import PROTOCOL

BUGS: Final[dict[str, str]] = {
    "acknowledged before its sync": "an acknowledged write is lost in a power failure",
    "replicas are never compared": "a replica never receives a write whose hint was lost in a restart",
    "stamps begin anew after a restart": "a write loses to one that it should have replaced",
    "versions without writer id": "two replicas hold different records and consider them equal",
}
"""The consequence of each bug, by name. The first is ABD's override; see also `replica.consensus.handover.planted`."""


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, Dynamo, BUGS | HANDOVER_BUGS, names)


@bug("replicas are never compared")
class _NoAntiEntropy(AntiEntropy):
    def tick(self) -> None:
        pass


@bug("versions without writer id")
class _AnonymousStamps(Dynamo):
    def _mint(self, operation: Operation) -> Stamp:
        return Stamp(super()._mint(operation).counter, 0, 0)


@bug("stamps begin anew after a restart")
class _VolatileCounter(Dynamo):
    _minted = 0

    def _mint(self, operation: Operation) -> Stamp:
        self._minted += 1
        return Stamp(self._minted, self._state.replica, operation.request)
