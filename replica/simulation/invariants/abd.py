"""Invariant checker for ABD: a timestamp identifies one record on all replicas."""

from __future__ import annotations

from replica.consensus.abd.messages import Stamp, Store
from replica.consensus.interface import ReplicaId, Send
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.invariants.coverage import mark_checked, recognize, tracked
from replica.simulation.violation import Violation


@tracked("abd")
class AbdChecker(InvariantChecker):
    """Checks that a timestamp identifies the same record on every replica, forever."""

    checks: tuple[str, ...] = ("one record per stamp",)

    def __init__(self) -> None:
        self._records: dict[tuple[bytes, Stamp], bytes] = {}

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        if isinstance(message := recognize(self, send.message), Store):
            for kept in message.kept:
                mark_checked(self, "one record per stamp")
                known = self._records.setdefault((kept.key, kept.stamp), kept.record)
                if known != kept.record:
                    raise Violation(
                        "one record per stamp", f"r{replica} stores another record under {kept.stamp} of {kept.key!r}"
                    )
