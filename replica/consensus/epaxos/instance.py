"""EPaxos's `Instance` and instance `Space`: plain mutable data."""

from __future__ import annotations

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Command, ReplicaId, Ticket

from .interference import AccessSet
from .messages import Dependencies, InstanceId, Phase


class Instance:
    """A replica's state of one instance. ``id`` is (space, number)."""

    __slots__ = (
        "id",
        "space",
        "number",
        "rank",
        "ballot",
        "voted",
        "phase",
        "noop",
        "value",
        "commands",
        "access",
        "initial",
        "dependencies",
        "ticket",
        "due",
        "tries",
        "beyond",
        "own",
    )

    def __init__(self, space: ReplicaId, number: int, rank: int, ballot: Ballot, dependencies: Dependencies) -> None:
        self.id: InstanceId = (space, number)
        self.space = space
        self.number = number
        self.rank = rank
        self.ballot = ballot
        """The highest ballot promised."""
        self.voted = ballot
        """The ballot of the last vote, which later promises do not change."""
        self.phase = Phase.UNKNOWN
        self.noop = False
        """True if the vote or decision is for a no-op."""
        self.value: bytes | None = None
        """The leader's proposed value, whatever was voted for since. The only alternative to it is a no-op."""
        self.commands: tuple[Command, ...] = ()
        self.access: AccessSet | None = None
        self.initial: Dependencies | None = None
        """The dependencies that the leader proposed."""
        self.dependencies = dependencies
        self.ticket: Ticket = 0
        """The ticket under which the decision is durable."""
        self.due = 0.0
        """When to recover it if it is still undecided."""
        self.tries = 0
        self.beyond = ballot
        """The highest ballot that any replica is known to have promised."""
        self.own = False
        """True if this incarnation proposed it, so that clients may still be waiting."""

    @property
    def decided(self) -> bool:
        """True if the instance is committed."""
        return self.phase is Phase.COMMITTED

    def __repr__(self) -> str:
        what = "no-op" if self.noop else f"{len(self.value)} bytes" if self.value is not None else "unknown"
        return (
            f"<Instance {self.space}.{self.number} {self.phase.name.lower()} {what} {self.dependencies}, "
            f"promised {self.ballot}, voted {self.voted}>"
        )


class Space:
    """The instances that one member leads."""

    __slots__ = ("replica", "rank", "executed", "above", "decided", "known", "highest", "live")

    def __init__(self, replica: ReplicaId, rank: int) -> None:
        self.replica = replica
        self.rank = rank
        self.executed = 0
        self.above: set[int] = set()
        """Numbers executed beyond ``executed``."""
        self.decided = 0
        self.known = 0
        self.highest = 0
        self.live: dict[int, Instance] = {}
        """The known, unexecuted instances."""

    def has_executed(self, number: int) -> bool:
        """Return True if the instance has been executed here."""
        return number <= self.executed or number in self.above
