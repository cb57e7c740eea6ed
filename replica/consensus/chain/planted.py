"""Planted bugs of chain replication: faulty overrides that the tests must catch. No option enables them."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import ProtocolSpec
from replica.consensus.planting import bug, with_bugs

from .messages import CommitQuery, JoinReady
from .protocol import Chain
from .specification import CRAQ

BUGS: Final[dict[str, str]] = {
    "passed on before its sync": "the tail decides entries that its predecessors can still lose",
    "a newcomer is let in without a freeze": "it lacks what was decided in the meantime, and the chain stalls",
    "a deposed tail answers": "a replica that is partitioned in an old view serves stale reads",
}
"""The consequence of each bug, by name."""


def planted(*names: str, base: ProtocolSpec = CRAQ) -> ProtocolSpec:
    """Return the protocol with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(base, Chain, BUGS, names)


@bug("passed on before its sync")
class _EarlyPass(Chain):
    def _last_passable(self) -> int:
        return self._log.matched


@bug("a newcomer is let in without a freeze")
class _NoFreeze(Chain):
    def _freeze_for_join(self) -> bool:
        return True

    def _may_admit(self, message: JoinReady) -> bool:
        return True


@bug("a deposed tail answers")
class _StaleView(Chain):
    def _may_answer(self, message: CommitQuery) -> bool:
        return True
