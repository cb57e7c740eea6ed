"""WPaxos's fast path: the proposals of one message are voted on, decided and delivered as a single bundle.

A client batch touches many objects, and a log entry, vote count and pending command for each are expensive. So a
*bundle* is kept as it arrived, like a MultiPaxos batch, although each object keeps its own ballot and position. The
wire and disk formats are the same, and peers cannot tell whether a replica bundles.

A bundle is deferred work. `Bundles.unpack` performs it, leaving the state that the other components would have built
from the same messages. They cannot see bundles, so all bundles are unpacked before any of them changes a promise or an
entry, or reports accepted values. The exception is votes and decisions for unbundled positions: a bundled position
follows all entries of its object, so those cannot affect it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from replica.consensus.interface import NO_TICKET, Command, Deliver, ReplicaId, Send, Ticket
from replica.consensus.options import COMMAND_BYTES_MAX, COMMAND_OVERHEAD_BYTES
from replica.consensus.slots.values import encode_batch

from .failure_detector import FailureDetector
from .log import DELIVER_TIMER, Logs, ObjectLog
from .messages import Accept, Accepted, Decided, Proposal, Slot
from .replication import Replication, UnpackedBundle
from .state import ITEMS_MAX, WPaxosState
from .stealing import ObjectStealer, objects_in

BUNDLES_MAX: Final = 16
"""Bundles held at a time. Each is one message, so this also bounds how much of them a step delivers."""


class Bundle(msgspec.Struct, eq=False, gc=False):
    """Proposals that this replica has voted for. The sequences have one item per proposal."""

    proposals: tuple[Proposal, ...]
    places: tuple[Slot, ...]
    logs: list[ObjectLog]
    at: float
    batches: list[tuple[Command, ...]] | None = None
    """The decoded commands; None unless proposed here. The fields below, except `decided`, are also the owner's."""
    ticket: Ticket = NO_TICKET
    """The ticket under which this replica's votes are durable."""
    voters: frozenset[ReplicaId] = frozenset()
    """The peers that have voted for the whole bundle."""
    operations: int = 0
    size: int = 0
    decided: bool = False


class Bundles:
    """One replica's bundles. A handler that returns False has left the event to the other components."""

    def __init__(
        self,
        state: WPaxosState,
        logs: Logs,
        detector: FailureDetector,
        replication: Replication,
        stealer: ObjectStealer,
        *,
        on_delivered: Callable[[list[Deliver]], None],
    ) -> None:
        self._state = state
        self._logs = logs
        self._detector = detector
        self._replication = replication
        self._stealer = stealer
        options = state.options
        self._bytes_max = min(options.chunk_bytes_max, options.batch_bytes_max, COMMAND_BYTES_MAX)
        self._deferred = False
        """True if the last step deferred the delivery of decided bundles."""
        self.own: list[Bundle] = []
        """Bundles proposed here, oldest first."""
        self.foreign: list[Bundle] = []
        """Bundles proposed by peers, oldest first."""
        self._on_delivered = on_delivered

    # ----------------------------------------------------------------------------------------------------------- owner

    def propose(self, commands: Sequence[Command]) -> bool:
        """Propose commands at once, if all their objects are owned here and nothing has to wait."""
        state, replication = self._state, self._replication
        if not (state.serving and commands) or len(commands) > ITEMS_MAX or replication.waiting:
            return False
        batches: dict[str | None, tuple[Command, ...]] = {}
        operations, size = 0, COMMAND_OVERHEAD_BYTES * len(commands)
        for command, name in zip(commands, objects_in(commands), strict=True):
            batches[name] = (*batches[name], command) if name in batches else (command,)
            operations += command.count
            size += len(command.payload)
        if not self._has_capacity(operations, size) or (
            operations > state.options.batch_max and len(batches) < len(commands)
        ):
            return False
        window, owned = state.options.window_slots, replication.ownerships
        ownerships = []
        for name in batches:
            ownership = None if name is None else owned.get(name)
            if ownership is None or ownership.next - ownership.log.decided > window:
                return False
            ownerships.append(ownership)
        if self._stealer.waits_for(commands) or self._detector.cut_off():
            return False
        proposals, places, logs, zone = [], [], [], state.zone
        for ownership, batch in zip(ownerships, batches.values(), strict=True):
            log, ballot, position = ownership.log, ownership.ballot, ownership.next
            ownership.next = position + 1
            ownership.policy.accessed(zone)
            proposals.append(Proposal(log.name, ballot, position, encode_batch(batch)))
            places.append(Slot(log.name, ballot, position))
            logs.append(log)
        self._logs.record(proposals, logs)
        bundle = Bundle(tuple(proposals), tuple(places), logs, state.now, list(batches.values()), state.vote_ticket)
        bundle.operations, bundle.size = operations, size
        self.own.append(bundle)
        state.broadcast(Accept(bundle.proposals))
        return True

    def _has_capacity(self, operations: int, size: int) -> bool:
        if size > self._bytes_max or len(self.own) >= BUNDLES_MAX:
            return False
        for bundle in self.own:
            operations += bundle.operations
            size += bundle.size
        return (
            self._stealer.has_capacity(operations, size)
            and self._replication.undecided_bytes + size <= self._state.options.window_bytes_max
        )

    def count(self, voter: ReplicaId, message: Accepted) -> bool:
        """Count votes for a whole bundle."""
        for bundle in self.own:
            if bundle.places == message.votes:
                bundle.voters |= {voter}
                return True
        if self.own and not self._precede_bundles(message.votes):
            self.unpack()
        return False

    def vote(self, owner: ReplicaId, message: Accept) -> bool:
        """Vote for all proposals, if each has the promised ballot and follows all entries of its object."""
        state, by_name = self._state, self._logs.by_name
        if not (state.serving and message.proposals) or len(self.foreign) >= BUNDLES_MAX:
            return False
        reach = self._logs.reach
        places, logs = [], []
        for proposal in message.proposals:
            log, position = by_name.get(proposal.name), proposal.position
            if log is None or proposal.ballot != log.promised or not 0 < position - log.delivered <= reach:
                return False
            if log.entries and position <= log.highest:
                return False
            places.append(Slot(proposal.name, proposal.ballot, position))
            logs.append(log)
        self._logs.record(message.proposals, logs)
        bundle = Bundle(message.proposals, tuple(places), logs, state.now)
        self.foreign.append(bundle)
        state.effects.sends.append(Send((owner,), Accepted(bundle.places), state.vote_ticket))
        return True

    def decide(self, message: Decided) -> bool:
        """Mark a whole bundle as decided."""
        for bundle in self.foreign:
            if bundle.places == message.places:
                bundle.decided = True
                return True
        if (self.foreign or self.own) and not self._precede_bundles(message.places):
            self.unpack()
        return False

    # ------------------------------------------------------------------------------------------------------------ both

    def _precede_bundles(self, places: Iterable[Slot]) -> bool:
        """Return True if these slots certainly precede every bundled position of their objects."""
        by_name = self._logs.by_name
        for place in places:
            log = by_name.get(place.name)
            if log is not None and place.position > log.delivered and place.position not in log.entries:
                return False
        return True

    def deliver(self) -> bool:
        """Deliver decided bundles, after the logs' entries. If one is out of order, unpack all and return False."""
        if not (self.own or self.foreign):
            return True
        state = self._state
        for bundle in self.own:
            voters = bundle.voters | {state.replica} if bundle.ticket <= state.durable else bundle.voters
            if voters and state.quorums.phase2(voters):
                bundle.decided, state.quorum = True, voters
        foreign = [each for each in self.foreign if each.decided]
        # An owner waits for this step's votes, but no local client for its deliveries: defer those to the next step.
        self._deferred = bool(foreign and state.writes) and not (self._deferred or self._stealer.pending)
        if self._deferred:
            state.timer(DELIVER_TIMER, state.now)
            foreign = []
        for bundle in [each for each in self.own if each.decided] + foreign:
            deliveries = self._logs.deliver_bundle(bundle.proposals, bundle.logs, bundle.batches)
            self._on_delivered(deliveries)
            if bundle.batches is not None:
                self._announce(bundle, deliveries)
            if len(deliveries) < len(bundle.proposals):
                self.unpack()
                return False
            (self.foreign if bundle.batches is None else self.own).remove(bundle)
        return True

    def _announce(self, bundle: Bundle, deliveries: list[Deliver]) -> None:
        """Announce only delivered positions, because `Decided` covers all earlier positions too."""
        if deliveries:
            self._state.broadcast(Decided(bundle.places[: len(deliveries)]))
            self._state.counters["bundles"] += 1

    def unpack(self) -> None:
        """Hand all bundles to the other components, object by object."""
        if not (self.own or self.foreign):
            return
        own, foreign, self.own, self.foreign = self.own, self.foreign, [], []
        self._state.counters["untied"] += len(own) + len(foreign)
        for bundle in (*own, *foreign):
            left = [at for at, log in enumerate(bundle.logs) if bundle.places[at].position > log.delivered]
            proposals = [bundle.proposals[at] for at in left]
            if bundle.batches is None:
                self._logs.hold(proposals)
                continue
            unpacked = UnpackedBundle(
                proposals, [bundle.batches[at] for at in left], bundle.at, bundle.ticket, bundle.voters
            )
            self._stealer.adopt(unpacked)
            self._replication.adopt(unpacked)
        self._logs.decide([place for bundle in foreign if bundle.decided for place in bundle.places])

    # --------------------------------------------------------------------------------------------------------- queries

    def older_than(self, moment: float) -> bool:
        """Return True if a bundle has been held since before ``moment``."""
        return any(held and held[0].at < moment for held in (self.own, self.foreign))

    @property
    def needs_others(self) -> bool:
        """True if this replica's pending votes certainly cannot decide a bundle."""
        state = self._state
        return not any(state.quorums.phase2(bundle.voters | {state.replica}) for bundle in self.own)

    @property
    def operations(self) -> int:
        """The number of bundled operations of this replica's clients."""
        return sum(bundle.operations for bundle in self.own)

    @property
    def names(self) -> list[str]:
        """The owned objects that have a bundled position."""
        return [log.name for bundle in self.own for log in bundle.logs]

    def check(self) -> None:
        """Assert that no other component has touched a bundled position."""
        for bundle in (*self.own, *self.foreign):
            assert self._deferred or not bundle.decided, "a decided bundle was not delivered"
            for log, place in zip(bundle.logs, bundle.places, strict=True):
                assert place.ballot == log.promised, f"{log.name!r} got a new promise while it was bundled"
                assert all(held < place.position for held in log.entries), (
                    f"{log.name!r} has an entry at a bundled position"
                )
                assert (log.name in self._replication.ownerships) == (bundle.batches is not None)
