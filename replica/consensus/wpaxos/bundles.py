"""The common case in one piece: proposals that travel together are voted for, decided and delivered together.

A run of a client touches many objects, and an entry, a count of votes and a waiting command for each are dear. So a
*bundle* is held as it came, as MultiPaxos holds a batch; but each object keeps its own ballot and position. On the wire
and on the disk nothing differs: peers can't tell who bundles.

A bundle is work that is put off. `Bundles.untie` does it, and leaves what the other concerns would have made of the
same messages. They do not see bundles, so everything is untied before one of them may change a promise or an
entry, or tell what is held. Votes and decisions for positions that are not bundled are the one exception: a bundled
position lies behind all entries of its object, so these do not bear on it.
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
"""Bundles held at a time. Each is one message, so this also bounds what a turn delivers of them."""


class Bundle(msgspec.Struct, eq=False, gc=False):
    """Proposals that this replica has voted for; each list has an item for each."""

    proposals: tuple[Proposal, ...]
    places: tuple[Slot, ...]
    logs: list[ObjectLog]
    at: float
    batches: list[tuple[Command, ...]] | None = None
    """What the values hold; None unless this replica has proposed them. The rest is the owner's too, but `decided`."""
    ticket: Ticket = NO_TICKET
    """Under which the own votes are durable."""
    voters: frozenset[ReplicaId] = frozenset()
    """The others who have voted for all of it."""
    operations: int = 0
    size: int = 0
    decided: bool = False


class Bundles:
    """What one replica holds in bundles. A method that returns False has left the event to the other concerns."""

    def __init__(
        self,
        core: WPaxosState,
        logs: Logs,
        contacts: FailureDetector,
        replication: Replication,
        stealing: ObjectStealer,
    ) -> None:
        self._core = core
        self._logs = logs
        self._contacts = contacts
        self._replication = replication
        self._stealing = stealing
        options = core.options
        self._bytes_max = min(options.chunk_bytes_max, options.batch_bytes_max, COMMAND_BYTES_MAX)
        self._put_off = False
        """Have decided bundles been left over from the last turn?"""
        self.own: list[Bundle] = []
        """Proposed here, the oldest first."""
        self.foreign: list[Bundle] = []
        """Proposed by others, the oldest first."""
        self.on_delivered: Callable[[list[Deliver]], None] = lambda deliveries: None
        """Told of the positions that a bundle delivers."""

    # ----------------------------------------------------------------------------------------------------------- owner

    def propose(self, commands: Sequence[Command]) -> bool:
        """Propose commands at once, if all their objects are owned here and nothing has to wait."""
        core, replication = self._core, self._replication
        if not (core.serving and commands) or len(commands) > ITEMS_MAX or replication.waiting:
            return False
        batches: dict[str | None, tuple[Command, ...]] = {}
        operations, size = 0, COMMAND_OVERHEAD_BYTES * len(commands)
        for command, name in zip(commands, objects_in(commands), strict=True):
            batches[name] = (*batches[name], command) if name in batches else (command,)
            operations += command.count
            size += len(command.payload)
        if not self._has_room(operations, size) or (
            operations > core.options.batch_max and len(batches) < len(commands)
        ):
            return False
        window, owned = core.options.window_slots, replication.tenures
        tenures = []
        for name in batches:
            tenure = None if name is None else owned.get(name)
            if tenure is None or tenure.next - tenure.log.decided > window:
                return False
            tenures.append(tenure)
        if self._stealing.waits_for(commands) or self._contacts.cut_off():
            return False
        proposals, places, logs, zone = [], [], [], core.zone
        for tenure, batch in zip(tenures, batches.values(), strict=True):
            log, ballot, position = tenure.log, tenure.ballot, tenure.next
            tenure.next = position + 1
            tenure.policy.accessed(zone)
            proposals.append(Proposal(log.name, ballot, position, encode_batch(batch)))
            places.append(Slot(log.name, ballot, position))
            logs.append(log)
        self._logs.record(proposals, logs)
        bundle = Bundle(tuple(proposals), tuple(places), logs, core.now, list(batches.values()), core.vote_ticket)
        bundle.operations, bundle.size = operations, size
        self.own.append(bundle)
        core.broadcast(Accept(bundle.proposals))
        return True

    def _has_room(self, operations: int, size: int) -> bool:
        if size > self._bytes_max or len(self.own) >= BUNDLES_MAX:
            return False
        for bundle in self.own:
            operations += bundle.operations
            size += bundle.size
        return (
            self._stealing.has_room(operations, size)
            and self._replication.undecided_bytes + size <= self._core.options.window_bytes_max
        )

    def count(self, voter: ReplicaId, message: Accepted) -> bool:
        """Count votes for a whole bundle."""
        for bundle in self.own:
            if bundle.places == message.votes:
                bundle.voters |= {voter}
                return True
        if self.own and not self._are_apart(message.votes):
            self.untie()
        return False

    # ----------------------------------------------------------------------------------------------------------- voter

    def vote(self, owner: ReplicaId, message: Accept) -> bool:
        """Vote for all proposals, if each is at the promised ballot and behind what is held of its object."""
        core, by_name = self._core, self._logs.by_name
        if not (core.serving and message.proposals) or len(self.foreign) >= BUNDLES_MAX:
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
        bundle = Bundle(message.proposals, tuple(places), logs, core.now)
        self.foreign.append(bundle)
        core.effects.sends.append(Send((owner,), Accepted(bundle.places), core.vote_ticket))
        return True

    def decide(self, message: Decided) -> bool:
        """Take note that a whole bundle is decided."""
        for bundle in self.foreign:
            if bundle.places == message.places:
                bundle.decided = True
                return True
        if (self.foreign or self.own) and not self._are_apart(message.places):
            self.untie()
        return False

    # ------------------------------------------------------------------------------------------------------------ both

    def _are_apart(self, places: Iterable[Slot]) -> bool:
        """Is it certain that these lie before all that is bundled of their objects?"""
        by_name = self._logs.by_name
        for place in places:
            log = by_name.get(place.name)
            if log is not None and place.position > log.delivered and place.position not in log.entries:
                return False
        return True

    def deliver(self) -> bool:
        """Deliver what is decided, behind what the logs have. False: one was not next in turn, and all are untied."""
        if not (self.own or self.foreign):
            return True
        core = self._core
        for bundle in self.own:
            voters = bundle.voters | {core.replica} if bundle.ticket <= core.durable else bundle.voters
            if voters and core.quorums.phase2(voters):
                bundle.decided, core.quorum = True, voters
        foreign = [each for each in self.foreign if each.decided]
        # An owner waits for the votes of this turn, and nobody here for its deliveries: they take the next.
        self._put_off = bool(foreign and core.writes) and not (self._put_off or self._stealing.pending)
        if self._put_off:
            core.timer(DELIVER_TIMER, core.now)
            foreign = []
        for bundle in [each for each in self.own if each.decided] + foreign:
            deliveries = self._logs.pass_on(bundle.proposals, bundle.logs, bundle.batches)
            self.on_delivered(deliveries)
            if bundle.batches is not None:
                self._announce(bundle, deliveries)
            if len(deliveries) < len(bundle.proposals):
                self.untie()
                return False
            (self.foreign if bundle.batches is None else self.own).remove(bundle)
        return True

    def _announce(self, bundle: Bundle, deliveries: list[Deliver]) -> None:
        """No sooner than it is delivered: "decided" speaks of all earlier positions too."""
        if deliveries:
            self._core.broadcast(Decided(bundle.places[: len(deliveries)]))
            self._core.counters["bundles"] += 1

    def untie(self) -> None:
        """Hand all that is bundled to the other concerns, object by object."""
        if not (self.own or self.foreign):
            return
        own, foreign, self.own, self.foreign = self.own, self.foreign, [], []
        self._core.counters["untied"] += len(own) + len(foreign)
        for bundle in (*own, *foreign):
            left = [at for at, log in enumerate(bundle.logs) if bundle.places[at].position > log.delivered]
            proposals = [bundle.proposals[at] for at in left]
            if bundle.batches is None:
                self._logs.hold(proposals)
                continue
            untied = UnpackedBundle(
                proposals, [bundle.batches[at] for at in left], bundle.at, bundle.ticket, bundle.voters
            )
            self._stealing.adopt(untied)
            self._replication.adopt(untied)
        self._logs.decide([place for bundle in foreign if bundle.decided for place in bundle.places])

    # --------------------------------------------------------------------------------------------------------- queries

    def older_than(self, moment: float) -> bool:
        """Has any been held since before then?"""
        return any(held and held[0].at < moment for held in (self.own, self.foreign))

    @property
    def needs_others(self) -> bool:
        """Is it certain that the own votes on their way to the disk decide no bundle?"""
        core = self._core
        return not any(core.quorums.phase2(bundle.voters | {core.replica}) for bundle in self.own)

    @property
    def operations(self) -> int:
        """Operations of this replica's clients that are bundled."""
        return sum(bundle.operations for bundle in self.own)

    @property
    def names(self) -> list[str]:
        """Owned objects with a bundled position."""
        return [log.name for bundle in self.own for log in bundle.logs]

    def check(self) -> None:
        """Assert that nothing has touched what is bundled."""
        for bundle in (*self.own, *self.foreign):
            assert self._put_off or not bundle.decided, "a decided bundle was not delivered"
            for log, place in zip(bundle.logs, bundle.places, strict=True):
                assert place.ballot == log.promised, f"{log.name!r} was promised anew while it was bundled"
                assert all(held < place.position for held in log.entries), f"{log.name!r} holds what is bundled"
                assert (log.name in self._replication.tenures) == (bundle.batches is not None)
