"""Reads at any replica: how far is the chain decided, and is it still the chain?"""

from __future__ import annotations

from replica.consensus.interface import GrantRead, Reason, RejectRead, ReplicaId
from replica.consensus.step import StepState

from .messages import CommitQuery, CommitReply, View


class Reads:
    """Reads that wait here. One question is under way at a time, for all that had arrived when it was asked."""

    def __init__(self, core: StepState, reads_max: int) -> None:
        self._core = core
        self._reads_max = reads_max
        self._arrived: list[int] = []
        self._asked: list[int] = []
        self._round = core.incarnation << 32
        self._number = -1
        self._missing: set[ReplicaId] = set()
        self._index = 0
        self._asked_at = 0.0

    def on_read(self, token: int) -> None:
        """A read has arrived."""
        if len(self._arrived) + len(self._asked) >= self._reads_max:
            self._core.effects.refused_reads.append(RejectRead(token, Reason.OVERLOADED))
        else:
            self._arrived.append(token)

    def on_told(self, sender: ReplicaId, message: CommitReply) -> None:
        """A member has answered."""
        if message.round == self._round and message.number == self._number:
            self._missing.discard(sender)
            self._index = max(self._index, message.decided)

    def settle(self, order: View, own: int | None, patience_s: float) -> None:
        """Grant what is certain, and ask for the rest. ``own`` is this replica's answer to itself; None: not yet."""
        core = self._core
        if self._asked and self._number == order.number and own is not None and not self._missing:
            index = max(self._index, own)
            core.effects.reads.extend(GrantRead(token, index) for token in self._asked)
            self._asked = []
        if (self._asked and self._number != order.number) or (self._arrived and not self._asked):
            self._asked += self._arrived
            self._arrived = []
            self._round += 1
            self._number, self._index = order.number, 0
            self._missing = set(order.members) - {core.replica}
            self._ask()
            if not self._missing and own is not None:
                self.settle(order, own, patience_s)
        elif self._asked and core.now >= self._asked_at + patience_s:
            self._ask()  # the same question, so that answers count however slow they are

    def _ask(self) -> None:
        self._asked_at = self._core.now
        for member in sorted(self._missing):
            self._core.send(member, CommitQuery(self._number, self._round))

    @property
    def waiting(self) -> int:
        """Reads that wait."""
        return len(self._arrived) + len(self._asked)
