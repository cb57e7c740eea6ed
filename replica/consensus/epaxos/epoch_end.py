"""The end of an epoch: where every space ends, and nothing left open before that.

The next configuration is a decree (`replica.consensus.handover`). Whoever learns of it *freezes*: it proposes nothing
more, and votes, promises and recovers nothing until the *bound* is known. That is a second decree: for each space the
highest number that any of a quorum of frozen members has heard of, and ``window_instances`` more.

Why that is a bound. Whatever is decided had a quorum of votes, and one of them was given by a member of the quorum that
was asked, before it froze: so no number beyond the highest can be decided, now or later. A replica has at most
``window_instances`` of its own that are not executed, and what is executed is decided. So nobody has ever proposed, or
put among dependencies, a number beyond the bound.

What lies between the highest number and the bound is therefore *nothing*, by decree. All the rest is finished as
always: by its leader, or by recovery, among the members of the old epoch. Every replica executes up to the bound, all
reach the same state, and there the epoch is sealed. Like any other seal it is followed by a snapshot and an empty
table, and who missed it fetches the snapshot. Commands that came to nothing were never executed, and their clients are
told so for certain; the rest was answered, or is remembered with the keys when a client asks again.

A member that leaves waits with its seal until one who stays has executed everything. It may alone know a decision, and
without it the others may be too few to recover that.

Whoever has missed the first decree must not learn of those nothings: they would free its window, and it would propose
beyond the bound. So a replica that knows of the decree speaks of instances only to those who have said that they know
it too, durably. Its snapshots say that the epoch is closing, and whoever stands on one proposes no more.

A crash changes none of it: decrees, votes and decisions are on the disk, and a replica that knows of the first decree
without the second is frozen when it starts.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from replica.consensus.handover import TIMER, ConfigurationAgreement, Decree
from replica.consensus.handover.messages import BOUND, MEMBERS, MESSAGES, DecreeDecided
from replica.consensus.interface import (
    Configuration,
    ConfigurationError,
    Context,
    Message,
    Reason,
    Reconfigure,
    ReplicaId,
    Sealed,
    Send,
)

from .instances import Instances
from .messages import Dependencies, Progress
from .options import EPaxosOptions, quorums_of
from .recovery import Recovery
from .rounds import Rounds
from .state import EPaxosState

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, ...]).decode


class EpochEnd:
    """One replica's part in it."""

    def __init__(
        self, core: EPaxosState, context: Context, instances: Instances, rounds: Rounds, recovery: Recovery
    ) -> None:
        self._core = core
        self._instances = instances
        self._rounds = rounds
        self._recovery = recovery
        applied = context.applied if isinstance(context.applied, dict) else {}
        self._past = {name: number for name, number in applied.items() if int(name) not in core.rank}
        """How far the spaces of former members were executed: for good."""
        pause_s = core.options.retransmit_s
        self._pause_s = pause_s
        self._choice = ConfigurationAgreement(core, context.configuration, _validate, pause_s=pause_s)
        quorum = bool if "gathered from too few" in core.bugs else core.quorums.phase1
        self._bound = Decree(core, BOUND, quorum, pause_s=pause_s, report=self._report)
        self._ends: tuple[int, ...] = ()
        """By rank, the last number of each space, once that is known."""
        self._aware: set[ReplicaId] = set()
        """Who has said that it knows what follows this epoch."""
        self._executed: dict[ReplicaId, Dependencies] = {}
        """How far others have said that they are."""
        self._hasty = "copied before it is frozen" in core.bugs
        self._timer_at: float | None = None
        self.active = False
        """Is there anything to do? While not, no turn need look in here."""

    def start(self) -> None:
        """Go on from the disk. Raises `CorruptRecord`."""
        self._choice.restore()
        self._bound.restore()
        self._look()
        self._wake()

    @property
    def closing(self) -> bool:
        """Is it decided what follows this epoch?"""
        return self._choice.successor is not None

    def on_reconfigure(self, event: Reconfigure) -> None:
        """An operator wants other members."""
        self._choice.on_reconfigure(event)
        self._wake()

    def on_message(self, sender: ReplicaId, message: Message) -> None:
        """Something about one of the decrees."""
        if getattr(message, "subject", None) == BOUND:
            self._bound.hear(sender, message)
        else:
            self._choice.hear(sender, message)
            if isinstance(message, DecreeDecided):
                self._aware.add(sender)
        self._look()
        self._wake()

    def on_progress(self, sender: ReplicaId, message: Progress) -> None:
        """Somebody says how far it has executed."""
        self._executed[sender] = message.executed

    def on_timer(self) -> None:
        """A pause has passed."""
        self._timer_at = None
        self._choice.repeat()
        self._bound.tell_all()

    def settle(self) -> None:
        """The turn ends, and there is something to do."""
        self._choice.settle()
        self._bound.settle()
        self._look()
        if self.closing:
            self._rounds.intake.refuse(Reason.SEALED, None)
        self._wake()

    def _report(self) -> bytes | None:
        """The highest numbers that this replica has heard of, once it votes for nothing more."""
        if not (self._core.frozen or self._hasty):
            return None
        return _encode([space.highest for space in self._instances.spaces])

    def _propose(self, reports: Mapping[ReplicaId, bytes]) -> bytes:
        return _encode([max(column) for column in zip(*map(_decode, reports.values()), strict=True)])

    def _look(self) -> None:
        """Go as far as what is decided allows."""
        core = self._core
        if not self.closing:
            return
        if self._bound.decided is None:
            core.closing = True
            if not (core.frozen or self._hasty):
                core.frozen = True
                self._recovery.end()
            # The members propose in turn, so that they do not outbid each other.
            self._bound.propose(self._propose, after_s=core.rank[core.replica] * self._pause_s)
            return
        core.closing = True
        if not self._ends:
            self._end_at(_decode(self._bound.decided))
        core.frozen = False

    def _end_at(self, highest: tuple[int, ...]) -> None:
        """What lies beyond the highest numbers, up to where anybody can have been, is nothing."""
        core, instances = self._core, self._instances
        self._ends = tuple(number + core.options.window_instances for number in highest)
        for space, first, last in zip(instances.spaces, highest, self._ends, strict=True):
            for number in range(first + 1, last + 1):
                if space.has_executed(number):
                    continue
                instance = instances.obtain(space.replica, number)
                if not instance.decided:
                    self._rounds.learned(instance, True, core.nothing)
                assert instance.noop, f"{instance} was decided beyond the end of its space"

    def screen(self) -> None:
        """Of what this turn sends, leave to those who may not know that the epoch is closing only the decrees."""
        core, kept = self._core, []
        for send in core.effects.sends:
            if isinstance(send.message, DecreeDecided) and send.message.subject == MEMBERS:
                kept.append(Send(send.to, send.message, core.written))
            elif isinstance(send.message, MESSAGES):
                kept.append(send)
            elif to := tuple(peer for peer in send.to if peer in self._aware):
                kept.append(Send(to, send.message, send.after))
        core.effects.sends = kept

    def seal(self) -> None:
        """Everything has been executed that can be in this turn: is it all?"""
        executed = self._instances.executed
        if self._ends and executed == self._ends:
            assert self._choice.successor is not None
            staying = self._choice.staying
            if self._core.replica not in staying and self._ends not in map(self._executed.get, staying):
                return
            self._core.tell_some(sorted(self._aware - staying), Progress(executed, self._instances.proposed))
            frontier = {**self._past, **self._instances.frontier(executed)}
            self._core.effects.sealed = Sealed(frontier, self._choice.successor)

    def _wake(self) -> None:
        """See whether there is anything to do, and have time pass if so."""
        core = self._core
        self.active = self.closing or self._choice.proposing
        if self.active and self._timer_at is None:
            self._timer_at = core.now + self._pause_s
            core.timer(TIMER, self._timer_at)


def _validate(configuration: Configuration) -> None:
    try:
        quorums_of(configuration, msgspec.convert(configuration.options, EPaxosOptions))
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"protocol.options: {error}") from None
