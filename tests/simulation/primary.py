"""Example protocol with one fixed primary, shown in full in ``docs/how-to/write-a-protocol.md``.

The member with the lowest id is always the primary, so there are no elections and only the log needs recovery. A value
is decided once it is durable on a majority that includes the primary. There is no truncation or reconfiguration.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from replica.consensus import interface as api


class Append(api.Message, frozen=True, tag=1):
    """The primary's value for a position, and its commit position."""

    position: int
    commands: tuple[api.Command, ...]
    committed: int


class Appended(api.Message, frozen=True, tag=2):
    """Acknowledges that the position is durable on the sender."""

    position: int


class Entry(api.Record, frozen=True, tag=1):
    """The log record of one position."""

    commands: tuple[api.Command, ...]


class PrimaryOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Durations in seconds."""

    election_timeout_s: float = 0.5
    """There are no elections; the primary retransmits every fifth of this time."""
    resend_max: int = 64
    """Maximum positions retransmitted to one follower per tick."""


LOG = "log"


def key_of(position: int) -> bytes:
    """Return a key that sorts in position order."""
    return b"%010d" % position


class Primary(api.Protocol):
    """One replica."""

    def __init__(self, context: api.Context, options: PrimaryOptions) -> None:
        assert isinstance(context.applied, int)
        self.me = context.replica
        self.primary = min(context.configuration.replicas)
        self.peers = tuple(each for each in context.configuration.replicas if each != self.me)
        self.majority = len(context.configuration.replicas) // 2 + 1
        self.stable = context.stable
        self.options = options
        self.delivered = self.committed = context.applied
        self.log: dict[int, tuple[api.Command, ...]] = {}
        self.votes: dict[int, set[int]] = {}
        """By position, the replicas on which it is durable. A set, so duplicate acknowledgements count once."""
        self.tickets: dict[int, int] = {}
        """The position that each pending ticket writes."""
        self.next_ticket = 1

    def start(self, now: float) -> api.Effects:
        effects = api.Effects()
        for key, record in self.stable.scan(LOG, b"", b"\xff"):
            assert isinstance(record, Entry)
            self.log[int(key)] = record.commands
            self.votes[int(key)] = {self.me}
        effects.timers["tick"] = now + self.options.election_timeout_s / 5
        self.advance(effects)
        return effects

    def step(self, now: float, events: Sequence[api.Event]) -> api.Effects:
        effects = api.Effects()
        for event in events:
            match event:
                case api.Proposed(commands) if self.me == self.primary:
                    self.append(max(self.log, default=0) + 1, commands, self.me, effects)
                case api.Proposed(commands):
                    effects.rejections += [
                        api.Reject(command, api.Reason.NOT_LEADER, definite=True, hint=self.primary)
                        for command in commands
                    ]
                case api.ReadRequested(token) if self.me == self.primary:
                    # Only the primary decides, so its log contains every decided position.
                    effects.reads.append(api.GrantRead(token, max(self.log, default=0)))
                case api.ReadRequested(token):
                    effects.refused_reads.append(api.RejectRequest(token, api.Reason.NOT_LEADER, hint=self.primary))
                case api.Received(sender, Append(position, commands, committed)):
                    if position and position not in self.log:
                        self.append(position, commands, sender, effects)
                    elif position:
                        # The entry may not be durable yet, so the reply waits for all writes so far.
                        effects.sends.append(api.Send((sender,), Appended(position), after=self.next_ticket - 1))
                    self.committed = max(self.committed, committed)
                case api.Received(sender, Appended(position)):
                    self.votes.setdefault(position, set()).add(sender)
                case api.Persisted(ticket):
                    self.votes.setdefault(self.tickets.pop(ticket), set()).add(self.me)
                case api.TimerFired():
                    effects.timers["tick"] = now + self.options.election_timeout_s / 5
                    if self.me == self.primary:
                        self.retransmit(effects)
                case _:
                    pass
        self.advance(effects)
        return effects

    def append(self, position: int, commands: tuple[api.Command, ...], sender: int, effects: api.Effects) -> None:
        """Persist a position, and send its message once it is durable."""
        self.log[position] = commands
        ticket = self.next_ticket
        self.next_ticket += 1
        self.tickets[ticket] = position
        effects.persists.append(api.Persist(ticket, (api.Put(LOG, key_of(position), Entry(commands)),)))
        if sender != self.me:
            effects.sends.append(self.vote(sender, position, ticket))
        elif self.peers:
            effects.sends.append(self.proposal(position, ticket))

    def vote(self, primary: int, position: int, ticket: int) -> api.Send:
        return api.Send((primary,), Appended(position), after=ticket)

    def proposal(self, position: int, ticket: int) -> api.Send:
        # If this were sent at once, the primary could crash and reuse the position for another value.
        return api.Send(self.peers, Append(position, self.log[position], self.committed), after=ticket)

    def retransmit(self, effects: api.Effects) -> None:
        """Send each follower its unacknowledged positions and the commit position."""
        for peer in self.peers:
            missing = [position for position, votes in self.votes.items() if self.me in votes and peer not in votes]
            for position in missing[: self.options.resend_max]:
                effects.sends.append(api.Send((peer,), Append(position, self.log[position], self.committed)))
            effects.sends.append(api.Send((peer,), Append(0, (), self.committed)))

    def advance(self, effects: api.Effects) -> None:
        """Advance the commit position, then deliver in order and without gaps."""
        if self.me == self.primary:
            while len(self.votes.get(self.committed + 1, ())) >= self.majority:
                self.committed += 1
        while self.delivered < self.committed and self.delivered + 1 in self.log:
            self.delivered += 1
            effects.deliveries.append(api.Deliver(self.delivered, self.log[self.delivered]))

    def status(self) -> api.Status:
        leads = self.me == self.primary
        return api.Status(
            role="primary" if leads else "follower",
            leader=self.primary,
            ballot="",
            decided=self.committed,
            delivered=self.delivered,
            accepting=leads,
        )

    def check(self) -> None:
        assert self.delivered <= self.committed, "something was delivered that was not decided"


def validate(configuration: api.Configuration, options: PrimaryOptions) -> None:
    if options.election_timeout_s <= 0:
        raise api.ConfigurationError("protocol.options.election_timeout_s: must be above 0")


PROTOCOL = api.ProtocolSpec(
    name="primary",
    summary="one fixed primary",
    capabilities=api.Capabilities(
        total_order=True,
        transactions=True,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"log", "read-index"}),
        routing="leader",
        crash_recovery=True,
        reconfiguration=False,
    ),
    messages=(Append, Appended),
    tables={LOG: Entry},
    options=PrimaryOptions,
    create=Primary,
    validate=validate,
)


class EarlyVote(Primary):
    def vote(self, primary: int, position: int, ticket: int) -> api.Send:
        return super().vote(primary, position, api.NO_TICKET)


class EarlyProposal(Primary):
    def proposal(self, position: int, ticket: int) -> api.Send:
        return super().proposal(position, api.NO_TICKET)


BUGS = {"vote counted before its sync": EarlyVote, "position used twice": EarlyProposal}


def planted(bug: str) -> api.ProtocolSpec:
    """Return the protocol with a planted bug, for tests only."""
    return replace(PROTOCOL, create=BUGS[bug])
