"""Planted bugs of M2Paxos: those of WPaxos, on which it is built."""

from replica.consensus.handover.planted import BUGS as HANDOVER_BUGS
from replica.consensus.interface import ProtocolSpec
from replica.consensus.planting import with_bugs
from replica.consensus.wpaxos.planted import BUGS

from . import PROTOCOL, create

__all__ = ["BUGS", "planted"]


def planted(*names: str) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(PROTOCOL, create, BUGS | HANDOVER_BUGS, names)
