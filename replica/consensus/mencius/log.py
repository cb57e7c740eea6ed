"""One log of Mencius: a MultiPaxos whose votes on a skip also go to the replicas that wait for it.

They then learn the skip without its leader's commit. A vote is an ordinary `Accepted`. Lost votes are not
repeated, since the commit follows anyway.
"""

from __future__ import annotations

from collections.abc import Callable

from replica.consensus.interface import Context, Effects, Message, ReplicaId, Send
from replica.consensus.multipaxos.learner import Learner
from replica.consensus.multipaxos.messages import Accept, Accepted
from replica.consensus.multipaxos.options import MultiPaxosOptions
from replica.consensus.multipaxos.protocol import MultiPaxos
from replica.consensus.planting import plant

from .merger import is_skip


class MenciusLog(MultiPaxos):
    """``waiters`` returns the peers whose commands wait for this log to skip."""

    def __init__(
        self, context: Context, options: MultiPaxosOptions, waiters: Callable[[], list[ReplicaId]], bugs: frozenset[str]
    ) -> None:
        super().__init__(context, options, bugs=bugs)
        self._waiters = waiters
        self._learner = Learner(self._state, self._log)
        plant(self, bugs, __package__)

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, Accepted) and message.ballot.replica != self._state.replica:
            self._learner.on_vote(sender, message)
        else:
            super()._on_received(sender, message)

    def _end_step(self) -> Effects:
        self._learner.learn()
        effects = super()._end_step()
        for send in tuple(effects.sends):
            message = send.message
            if isinstance(message, Accept):
                self._share(Accepted(message.ballot, message.first, len(message.values)))
            elif isinstance(message, Accepted) and self._state.quorums.phase2_size > 2:
                self._share(message)  # with smaller quorums, the votes of the leader and the waiter suffice
        return effects

    def _share(self, vote: Accepted) -> None:
        """Send a vote on a skip to the waiters, once it is durable."""
        state = self._state
        entry = self._log.window.entries.get(vote.first + vote.count - 1)
        if vote.ballot != state.promised or entry is None or not is_skip(entry.value):
            return
        waiters = tuple(peer for peer in self._waiters() if peer != vote.ballot.replica)
        if waiters:
            state.effects.sends.append(Send(waiters, vote, state.written))
