"""MultiPaxos with its messages led over relays."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from replica.consensus.ballots import Ballot
from replica.consensus.interface import (
    NO_TICKET,
    Context,
    Effects,
    Event,
    Persisted,
    Protocol,
    Received,
    ReplicaId,
    Send,
    Status,
    TimerFired,
)
from replica.consensus.multipaxos.messages import Accept, Accepted, Commit
from replica.consensus.multipaxos.protocol import MultiPaxos

from .groups import groups_of
from .messages import Passed, Relay, Vote, Votes
from .options import PigPaxosOptions
from .relaying import Gatherings, Round

RELAY_TIMER = "relay"


class PigPaxos(Protocol):
    """One replica; the package's docstring tells the theory."""

    def __init__(self, context: Context, options: PigPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        self._inner = MultiPaxos(context, options, bugs=bugs)
        self._bugs = bugs
        self._replica = context.replica
        self._randomness = context.randomness
        self._groups = groups_of(context.configuration, context.replica, options.relay_groups)
        self._followers = {replica for group in self._groups for replica in group}
        self._gatherings = Gatherings(context.replica, options.relay_timeout_s)
        self._silence_s = options.election_timeout_min_s
        self._heard_at: dict[ReplicaId, float] = {}
        """When something last came straight from each of the others. Followers answer every heartbeat."""
        self._durable = NO_TICKET
        self._ballot: Ballot | None = None
        self._next_slot = 0
        """At `_ballot`, slots before this one have been relayed: what is said of them again goes directly."""
        self._armed: float | None = None
        self._counters = {"relayed_rounds": 0, "gathered_votes": 0}

    def start(self, now: float) -> Effects:
        """Begin as MultiPaxos does. Raises `CorruptRecord`."""
        return self._lead(self._inner.start(now), {}, [], now)

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn: messages off the relays' way, a turn of MultiPaxos, and its messages back on that way."""
        plain: list[Event] = []
        answer_to: dict[Round, int] = {}
        sends: list[Send] = []
        for event in events:
            if isinstance(event, Received):
                self._receive(event, plain, answer_to, sends, now)
            elif isinstance(event, TimerFired) and event.name == RELAY_TIMER:
                self._armed = None
                self._tell(self._gatherings.overdue(now), sends)
            else:
                if isinstance(event, Persisted):
                    self._durable = event.ticket
                    self._tell(self._gatherings.on_durable(event.ticket), sends)
                plain.append(event)
        return self._lead(self._inner.step(now, plain), answer_to, sends, now)

    def _receive(
        self, event: Received, plain: list[Event], answer_to: dict[Round, int], sends: list[Send], now: float
    ) -> None:
        """A message of either kind, as MultiPaxos would have heard it."""
        message = event.message
        self._heard_at[event.sender] = now
        match message:
            case Relay(inner, members):
                others = tuple(each for each in members if each in self._followers)
                if isinstance(inner, Accept):
                    self._gatherings.begin(inner, others, now)
                if others:
                    sends.append(Send(others, Passed(inner)))
                plain.append(Received(event.sender, inner))
            case Passed(inner):
                if isinstance(inner, Accept):
                    answer_to[inner.ballot, inner.first, len(inner.values)] = event.sender
                if inner.ballot.replica != self._replica:
                    plain.append(Received(inner.ballot.replica, inner))
            case Vote(accepted):
                self._tell(self._gatherings.vote(event.sender, accepted), sends)
            case Votes(accepted, voters):
                self._counters["gathered_votes"] += len(voters)
                plain.extend(Received(voter, accepted) for voter in voters if voter in self._followers)
            case _:
                plain.append(event)

    def _lead(self, effects: Effects, answer_to: dict[Round, int], sends: list[Send], now: float) -> Effects:
        """Have what MultiPaxos sends take the way over relays, where there is one."""
        for send in effects.sends:
            message = send.message
            if isinstance(message, Accept | Commit) and set(send.to) == self._followers and self._is_first(message):
                sends.extend(self._relayed(message, send, now))
            elif isinstance(message, Accepted):
                self._answer(message, send, answer_to, sends)
            else:
                sends.append(send)
        effects.sends = sends
        due = self._gatherings.next_due
        if due is not None and due != self._armed:
            effects.timers[RELAY_TIMER] = max(due, now)
            self._armed = due
        return effects

    def _is_first(self, message: Accept | Commit) -> bool:
        """Is this said for the first time? What has to be repeated was perhaps lost with a relay."""
        if isinstance(message, Commit):
            return True
        if message.ballot != self._ballot:
            self._ballot, self._next_slot = message.ballot, 0
        if message.first < self._next_slot:
            return False
        self._next_slot = message.first + len(message.values)
        return True

    def _relayed(self, message: Accept | Commit, send: Send, now: float) -> Iterable[Send]:
        """Who has been silent neither relays nor is waited for by a relay: it is spoken to directly."""
        self._counters["relayed_rounds"] += 1
        oldest = now - self._silence_s
        silent = tuple(each for each in send.to if self._heard_at.get(each, oldest) <= oldest)
        if silent:
            yield replace(send, to=silent)
        for whole in self._groups:
            group = tuple(each for each in whole if each not in silent) if silent else whole
            if not group:
                continue
            relay = group[self._randomness.randrange(0, len(group))]
            members = tuple(each for each in group if each != relay)
            # Alone in its group, a follower is spoken to as ever.
            yield replace(send, to=(relay,), message=Relay(message, members) if members else message)

    def _answer(self, accepted: Accepted, send: Send, answer_to: dict[Round, int], sends: list[Send]) -> None:
        relay = answer_to.get((accepted.ballot, accepted.first, accepted.count))
        early = "a relay votes before its sync" in self._bugs
        if relay is not None:
            sends.append(Send((relay,), Vote(accepted), send.after))
        elif not self._gatherings.relays(accepted):
            sends.append(send)
        elif send.after > self._durable and not early:
            self._gatherings.vote_later(accepted, send.after)
        else:
            self._tell(self._gatherings.vote(self._replica, accepted), sends)

    def _tell(self, gathered: Iterable[Votes], sends: list[Send]) -> None:
        for votes in gathered:
            leader = votes.accepted.ballot.replica
            if leader != self._replica:
                sends.append(Send((leader,), self._counted(votes)))

    def _counted(self, votes: Votes) -> Votes:
        if "a relay answers for its whole group" in self._bugs:
            group = next((group for group in self._groups if votes.voters[0] in group), ())
            return replace(votes, voters=tuple(sorted({*group, *votes.voters})))
        return votes

    def status(self) -> Status:
        """MultiPaxos' own, with what went over relays."""
        status = self._inner.status()
        return replace(status, counters={**status.counters, **self._counters})

    def check(self) -> None:
        """Assert the invariants of both layers."""
        self._inner.check()
        self._gatherings.check()
