"""The logs in one replica, and skips, so that nobody waits for who has nothing to say."""

from __future__ import annotations

from replica.consensus.composition.embedding import EmbeddedProtocol
from replica.consensus.composition.merged_logs import LogMessage, Merge, MergedLogs, Place
from replica.consensus.interface import Context, Message, Proposed, ReplicaId
from replica.consensus.multipaxos.messages import Accept

from .merging import Merging, skip
from .options import MenciusOptions


class Mencius(MergedLogs):
    """One replica; the package's docstring tells the theory."""

    _merge: Merging

    def __init__(self, context: Context, options: MenciusOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""

        def merge(start: Place) -> Merge:
            return Merging(start, hasty="silence taken for a skip" in bugs)

        nothing = (0,) * len(context.configuration.replicas)
        super().__init__(context, options, merge, Place(0, nothing, nothing), bugs)
        self._proposed_to = list(nothing)
        """By log, the round up to which this replica, leading it, has asked to skip."""
        self._wanted = 0
        """The first round of which nobody has been heard to propose anything."""

    def _hear(self, sender: ReplicaId, message: Message) -> None:
        """Something is proposed in a log: in about which round?"""
        if not (isinstance(message, LogMessage) and isinstance(message.message, Accept)):
            return
        status = self._parts[message.log].status()
        assert isinstance(status.delivered, int)
        ahead = message.message.first + len(message.message.values) - 1 - status.delivered
        self._wanted = max(self._wanted, self._merge.heard[message.log] + max(0, ahead))

    def _prepare(self, part: EmbeddedProtocol) -> None:
        """Ask to skip the turns of a log that this replica leads, up to what others have proposed."""
        heard, log = self._merge.heard, part.number
        wanted = max(self._wanted, *heard)
        if max(heard[log], self._proposed_to[log]) >= wanted:
            return
        status = part.status()
        if status.leader == self._state.replica and status.accepting:
            self._proposed_to[log] = wanted
            self._counters["skips"] += 1
            part.events.append(Proposed((skip(wanted),)))

    def _refused(self, part: EmbeddedProtocol) -> None:
        """The skip is to be asked for again."""
        self._proposed_to[part.number] = 0
