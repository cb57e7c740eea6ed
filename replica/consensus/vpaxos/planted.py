"""Planted bugs of VPaxos: those of `replica.consensus.placement`, which moves its keys."""

from replica.consensus.placement.planted import BUGS, planted

__all__ = ["BUGS", "planted"]
