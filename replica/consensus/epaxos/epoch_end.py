"""EPaxos reconfiguration: agrees on each replica's last instance, finishes all instances and ends (seals) the epoch.

The next configuration is a *decree*, decided by single-decree Paxos (`replica.consensus.handover`). A replica that
learns it *freezes*: it proposes nothing more, and does not vote, promise or recover until the *bound* is known. The
bound is a second decree: for each space, the highest number known to a quorum of frozen members, plus
``window_instances``.

**Why it is a bound.** Every decision had a quorum of votes, one of them from a member of the reporting quorum before it
froze. So no number above the highest reported one can be decided, now or later. A replica has at most
``window_instances`` unexecuted instances of its own, and executed instances are decided. So no number beyond the bound
was ever proposed or used as a dependency.

The instances between the highest number and the bound are therefore no-ops by decree. The rest are finished as usual,
by their leader or by recovery, among the members of the old epoch. Every replica executes up to the bound, all reach
the same state, and the epoch is sealed there. As with any seal, a snapshot and empty tables follow, and a replica that
missed it fetches the snapshot. Commands whose instance became a no-op were never executed and are rejected as safe to
resend. The others were answered, or are found in the keys' sessions when a client retries.

A leaving member seals only after a remaining member has executed everything. It may be the only one that knows a
decision, and without it the others may be too few to recover that.

A replica that missed the first decree must not learn of those no-ops: they would free its window, and it would propose
beyond the bound. So a replica that knows the decree sends instance messages only to peers that have confirmed that they
know it durably. Its snapshots record that the epoch is closing, and a replica that loads one proposes no more.

Crashes change nothing: decrees, votes and decisions are on disk, and a replica that knows the first decree but not the
second starts frozen.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from replica.consensus.handover import TIMER, ConfigurationAgreement, Decree
from replica.consensus.handover.messages import BOUND, MEMBERS, MESSAGES, DecreeDecided
from replica.consensus.interface import Context, Message, Reason, Reconfigure, ReplicaId, Sealed, Send
from replica.consensus.option_checks import options_of

from .instances import Instances
from .messages import Dependencies, Progress
from .options import EPaxosOptions, quorums_of
from .recovery import Recovery
from .rounds import Rounds
from .state import EPaxosState

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[int, ...]).decode


class EpochEnd:
    """One replica's part in ending an epoch."""

    def __init__(
        self, state: EPaxosState, context: Context, instances: Instances, rounds: Rounds, recovery: Recovery
    ) -> None:
        self._state = state
        self._instances = instances
        self._rounds = rounds
        self._recovery = recovery
        applied = context.applied if isinstance(context.applied, dict) else {}
        self._past = {name: number for name, number in applied.items() if int(name) not in state.rank}
        """The final executed number in the space of each former member."""
        pause_s = state.options.retransmit_s
        self._pause_s = pause_s
        self._agreement = ConfigurationAgreement(
            state,
            context.configuration,
            lambda each: quorums_of(each, options_of(each, EPaxosOptions)),
            pause_s=pause_s,
        )
        self._bound = Decree(state, BOUND, state.quorums.phase1, pause_s=pause_s, report=self._report)
        self._ends: tuple[int, ...] = ()
        """By rank, the last number of each space, once that is known."""
        self._aware: set[ReplicaId] = set()
        """The peers that have confirmed that they know the next configuration."""
        self._executed: dict[ReplicaId, Dependencies] = {}
        """What each peer last reported as executed."""
        self._timer_at: float | None = None
        self.active = False
        """True while there is work to do. Otherwise steps can skip this component."""

    def start(self) -> None:
        """Resume from stable storage. Raises `CorruptRecord`."""
        self._agreement.restore()
        self._bound.restore()
        self._apply_decrees()
        self._schedule()

    @property
    def closing(self) -> bool:
        """True once the next configuration is decided."""
        return self._agreement.successor is not None

    def on_reconfigure(self, event: Reconfigure) -> None:
        self._agreement.on_reconfigure(event)
        self._schedule()

    def on_message(self, sender: ReplicaId, message: Message) -> None:
        """Handle a message about either decree."""
        if getattr(message, "subject", None) == BOUND:
            self._bound.hear(sender, message)
        else:
            self._agreement.hear(sender, message)
            if isinstance(message, DecreeDecided):
                self._aware.add(sender)
        self._apply_decrees()
        self._schedule()

    def on_progress(self, sender: ReplicaId, message: Progress) -> None:
        self._executed[sender] = message.executed

    def on_timer(self) -> None:
        """Retransmit, once per interval."""
        self._timer_at = None
        self._agreement.repeat()
        self._bound.tell_all()

    def advance(self) -> None:
        """Advance both decrees at the end of a step. Call while `active`."""
        self._agreement.settle()
        self._bound.settle()
        self._apply_decrees()
        if self.closing:
            self._rounds.intake.refuse(Reason.SEALED, None)
        self._schedule()

    def _is_frozen(self) -> bool:
        return self._state.frozen

    def _report(self) -> bytes | None:
        """Return the highest number known in each space, or None until this replica is frozen."""
        if not self._is_frozen():
            return None
        return _encode([space.highest for space in self._instances.spaces])

    def _propose(self, reports: Mapping[ReplicaId, bytes]) -> bytes:
        return _encode([max(column) for column in zip(*map(_decode, reports.values()), strict=True)])

    def _apply_decrees(self) -> None:
        """Freeze, propose the bound or apply it, as far as the decrees allow."""
        state = self._state
        if not self.closing:
            return
        if self._bound.decided is None:
            state.closing = True
            if not self._is_frozen():
                state.frozen = True
                self._recovery.end()
            # Stagger the proposals, so that members do not preempt each other.
            self._bound.propose(self._propose, after_s=state.rank[state.replica] * self._pause_s)
            return
        state.closing = True
        if not self._ends:
            self._end_at(_decode(self._bound.decided))
        state.frozen = False

    def _end_at(self, highest: tuple[int, ...]) -> None:
        """Decide no-ops from the highest reported numbers up to the bound."""
        state, instances = self._state, self._instances
        self._ends = tuple(number + state.options.window_instances for number in highest)
        for space, first, last in zip(instances.spaces, highest, self._ends, strict=True):
            for number in range(first + 1, last + 1):
                if space.has_executed(number):
                    continue
                instance = instances.obtain(space.replica, number)
                if not instance.decided:
                    self._rounds.learned(instance, True, state.no_dependencies)
                assert instance.noop, f"{instance} was decided beyond the end of its space"

    def screen(self) -> None:
        """Filter this step's messages: peers that may not know that the epoch is closing get only the decrees."""
        state, kept = self._state, []
        for send in state.effects.sends:
            if isinstance(send.message, DecreeDecided) and send.message.subject == MEMBERS:
                kept.append(Send(send.to, send.message, state.written))
            elif isinstance(send.message, MESSAGES):
                kept.append(send)
            elif to := tuple(peer for peer in send.to if peer in self._aware):
                kept.append(Send(to, send.message, send.after))
        state.effects.sends = kept

    def seal(self) -> None:
        """Seal the epoch if everything up to the bound is executed. Call after the step's deliveries."""
        executed = self._instances.executed
        if self._ends and executed == self._ends:
            assert self._agreement.successor is not None
            staying = self._agreement.staying
            if self._state.replica not in staying and self._ends not in map(self._executed.get, staying):
                return
            self._state.post_some(sorted(self._aware - staying), Progress(executed, self._instances.proposed))
            frontier = {**self._past, **self._instances.frontier(executed)}
            self._state.effects.sealed = Sealed(frontier, self._agreement.successor)

    def _schedule(self) -> None:
        """Update `active`, and set the timer if there is work to do."""
        state = self._state
        self.active = self.closing or self._agreement.proposing
        if self.active and self._timer_at is None:
            self._timer_at = state.now + self._pause_s
            state.timer(TIMER, self._timer_at)
