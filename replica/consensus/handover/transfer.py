"""Inheritance: the records of an epoch are put together and go on in the next one. See the package for the argument.

For protocols whose records stand for themselves: a register with its stamp (ABD), an object with what was accepted for
it (WPaxos). What they have to provide is an `HandoverState`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from replica.consensus.interface import (
    NO_TICKET,
    Configuration,
    Discard,
    Frontier,
    Message,
    Put,
    Reconfigure,
    ReplicaId,
    Sealed,
    Ticket,
)
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .agreement import TIMER, ConfigurationAgreement
from .messages import COMPLETE, MEMBERS, TABLE, Complete, CompleteRecord, DecreePrepare, subject_key

STALLED_INTERVALS: Final = 10
"""After so many pauses without a complete copy another member is asked as well."""

PRECOPY_INTERVALS_MAX: Final = 300
"""So long a replica goes on serving while it copies beforehand, at most."""

GOSSIP_INTERVALS: Final = 5
"""Once a replica serves, it tells only every so many pauses who is complete, until all are."""


class HandoverState(ABC):
    """What a protocol leaves to the next epoch."""

    rehearses = False
    """Is it worth while to copy everything before the epoch is frozen, and then only what has changed?"""

    @abstractmethod
    def freeze(self) -> bool:
        """Vote for nothing more in this epoch. False while something is given time to end; ask again."""

    @abstractmethod
    def copy(self, source: ReplicaId, *, frozen: bool) -> None:
        """Ask, or ask again, for what ``source`` holds; with ``frozen``, for what it holds since it froze."""

    @abstractmethod
    def copied(self, source: ReplicaId, *, frozen: bool) -> bool:
        """Has all of that been written here?"""

    @abstractmethod
    def frontier(self) -> Frontier:
        """Where the applied state stands."""


class StateHandover:
    """One replica's part in the change from an epoch to the next."""

    def __init__(
        self,
        turn: StepState,
        configuration: Configuration,
        estate: HandoverState,
        quorums_of: Callable[[Configuration], Quorums],
        *,
        pause_s: float,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``quorums_of`` raises `ConfigurationError` for a configuration that can't work."""
        self._turn = turn
        self._configuration = configuration
        self._estate = estate
        self._quorums_of = quorums_of
        self._quorums = quorums_of(configuration)
        self._pause_s = pause_s
        self._bugs = bugs
        self._choice = ConfigurationAgreement(turn, configuration, quorums_of, pause_s=pause_s)
        self.complete = True
        """Does this replica hold all that was acknowledged before this epoch? Else it may promise and vote nothing."""
        self.frozen = False
        """Does it vote for nothing more, for good?"""
        self.closing = False
        """Is it decided what follows this epoch?"""
        self._ready: Ticket | None = None
        """Under this ticket it is written that the replica is complete for what it is preparing for: for this epoch, or
        once that is closing for the next."""
        self._known: set[ReplicaId] = set()
        """Who is complete for that, as far as is known."""
        self._heard_at: dict[ReplicaId, float] = {}
        """When somebody last said anything about changes of members: who is there is asked first."""
        self._pauses = 0
        """Since this epoch began or was closed."""
        self._timer_at: float | None = None
        self.active = False
        """Is there anything to do? While not, no turn need look in here."""

    def start(self) -> None:
        """Go on from the disk. Raises `CorruptRecord`."""
        turn, epoch = self._turn, self._turn.epoch
        self._choice.restore()
        # Who founded the cluster has nothing to inherit.
        self.complete = epoch == 1 or self._is_noted(epoch)
        if self.complete:
            self._known.add(turn.replica)
        if turn.stable.get(TABLE, subject_key(epoch - 1, MEMBERS)) is not None:
            turn.writes.append(Discard(TABLE, b"", subject_key(epoch, 0)))
        self._close_if_decided()
        if self.closing:
            # Somebody may have copied from this replica before it stopped: it is frozen still.
            self.frozen = True
            self._estate.freeze()
            self._ready = NO_TICKET if self._is_noted(epoch + 1) else None
        elif epoch > 1:
            self._tell()
        self._wake()

    def _is_noted(self, epoch: int) -> bool:
        return self._turn.stable.get(TABLE, subject_key(epoch, COMPLETE)) is not None

    @property
    def overdue(self) -> bool:
        """Does the end of this epoch take so long that somebody must be waited for in vain?"""
        return self.closing and self._pauses >= 2 * PRECOPY_INTERVALS_MAX

    @property
    def serves(self) -> bool:
        """May this replica take part in the epoch, as far as the change of members goes?"""
        return self.complete and not self.frozen

    def may_tell(self, *, frozen: bool) -> bool:
        """May somebody copy what this replica holds?"""
        return self.complete and (self.frozen or not frozen)

    # ----------------------------------------------------------------------------------------------------------- events

    def on_reconfigure(self, event: Reconfigure) -> None:
        """An operator wants other members."""
        self._choice.on_reconfigure(event)
        self._wake()

    def on_message(self, sender: ReplicaId, message: Message) -> None:
        """Something that this package's messages say."""
        self._heard_at[sender] = self._turn.now
        if isinstance(message, Complete):
            self._told(sender, message)
        else:
            if "copied before it is frozen" in self._bugs and isinstance(message, DecreePrepare):
                self._estate.copy(sender, frozen=False)
            self._choice.hear(sender, message)
            self._close_if_decided()
        self._wake()

    def on_timer(self) -> None:
        """A pause has passed."""
        self._timer_at = None
        self._pauses += 1
        self._choice.repeat()
        if not self.serves or self.closing or (self._turn.epoch > 1 and self._pauses % GOSSIP_INTERVALS == 0):
            self._tell()
        self._copy()

    def _told(self, sender: ReplicaId, message: Complete) -> None:
        turn = self._turn
        if message.epoch != turn.epoch + self.closing:
            return
        self._known.update(message.replicas)
        if turn.replica not in message.replicas and turn.replica in self._known:
            turn.send(sender, Complete(message.epoch, tuple(sorted(self._known))), turn.written)

    def _tell(self) -> None:
        turn = self._turn
        turn.broadcast(Complete(turn.epoch + self.closing, tuple(sorted(self._known))), turn.written)

    # ---------------------------------------------------------------------------------------------------------- the end

    def _close_if_decided(self) -> None:
        if not self.closing and self._choice.successor is not None:
            self.closing = True
            self._ready = None
            self._known = set()
            self._pauses = 0
            if self._estate.rehearses:
                self._copy()

    def settle(self) -> None:
        """The turn ends, and there is something to do."""
        turn = self._turn
        self._choice.settle()
        self._close_if_decided()
        if self.closing and not self.frozen and self._has_rehearsed():
            self.frozen = self._estate.freeze()
            if self.frozen:
                self._copy()
        if self.closing and not self.complete and self._has_joined():
            # The epoch ends before this replica could join it. It holds what came before now, and others may copy that.
            turn.writes.append(Put(TABLE, subject_key(turn.epoch, COMPLETE), CompleteRecord()))
            self.complete = True
        if self._ready is None and self._has_everything():
            turn.writes.append(Put(TABLE, subject_key(turn.epoch + self.closing, COMPLETE), CompleteRecord()))
            self._ready = turn.written
        if self._ready is not None and self._ready <= turn.durable and turn.replica not in self._known:
            self._known.add(turn.replica)
            self.complete = self.complete or not self.closing
            self._tell()
        if self.frozen and self._may_leave():
            assert self._choice.successor is not None
            self._tell()
            turn.effects.sealed = Sealed(self._estate.frontier(), self._choice.successor)
        self._wake()

    def _sources(self) -> list[ReplicaId]:
        """Whom to copy from: as few as will do, and one more each time that nothing has come of it for long."""
        turn = self._turn
        heard_at = self._heard_at
        others = sorted(turn.others, key=lambda each: (-heard_at.get(each, -1.0), each < turn.replica, each))
        spare = self._pauses // STALLED_INTERVALS
        if self.closing:
            own = {turn.replica} if self.complete else set()
            count = next((n for n in range(len(others)) if self._quorums.phase1(own | set(others[:n]))), len(others))
            return others[: count + spare]
        known = [replica for replica in others if replica in self._known]
        return known[: 1 + spare]

    def _copy(self) -> None:
        if self._ready is None and (self.closing or not self.complete):
            frozen = self.frozen and "copied before it is frozen" not in self._bugs
            for source in self._sources():
                if not self._estate.copied(source, frozen=frozen):
                    self._estate.copy(source, frozen=frozen)

    def _has_rehearsed(self) -> bool:
        """Is as much copied as can be while everybody is served?

        Any quorum will do. Whoever is asked besides may be gone for good, and to wait for it would hold up the change.
        """
        return (
            not self._estate.rehearses
            or self._pauses >= PRECOPY_INTERVALS_MAX
            or self._quorums.phase1(self._held(frozen=False))
        )

    def _held(self, *, frozen: bool) -> set[ReplicaId]:
        """Of whom is everything here, this replica included?"""
        held = {other for other in self._turn.others if self._estate.copied(other, frozen=frozen)}
        return held | {self._turn.replica} if self.complete else held

    def _has_joined(self) -> bool:
        """Is there a whole copy of what one complete member holds?"""
        copied = self._estate.copied
        return any(copied(other, frozen=False) or copied(other, frozen=True) for other in self._turn.others)

    def _has_everything(self) -> bool:
        """Is this replica complete for what it is preparing for?"""
        if not self.closing:
            return not self.complete and self._has_joined()
        if not self.frozen:
            return False
        held = self._held(frozen="copied before it is frozen" not in self._bugs)
        return bool(held) if "gathered from too few" in self._bugs else self._quorums.phase1(held)

    def _may_leave(self) -> bool:
        """Do enough of those who stay hold everything?"""
        assert self._choice.successor is not None
        staying = self._choice.staying
        known = self._known & staying
        return bool(known) and (
            known == staying or self._quorums.phase2(known) or self._quorums_of(self._choice.successor).phase2(known)
        )

    # ------------------------------------------------------------------------------------------------------------ timer

    def _wake(self) -> None:
        """See whether there is anything to do, and have time pass if so."""
        turn = self._turn
        waits = turn.epoch > 1 and not self._known.issuperset(self._configuration.replicas)
        self.active = self.closing or not self.complete or self._choice.proposing or waits
        if self.active and self._timer_at is None:
            self._timer_at = turn.now + self._pause_s
            turn.timer(TIMER, self._timer_at)
