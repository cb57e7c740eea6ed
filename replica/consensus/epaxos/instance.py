"""In-memory state of an EPaxos `Instance` (one consensus decision) and of a `Space` (one leader's instances)."""

from __future__ import annotations

from dataclasses import dataclass, field

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Command, ReplicaId, Ticket

from .interference import AccessSet
from .messages import Dependencies, InstanceId, Phase


@dataclass(slots=True, eq=False)
class Instance:
    """A replica's state of one instance. ``id`` is (space, number)."""

    space: ReplicaId
    number: int
    rank: int
    ballot: Ballot
    """The highest ballot promised."""
    dependencies: Dependencies
    id: InstanceId = field(init=False)
    voted: Ballot = field(init=False)
    """The ballot of the last vote, which later promises do not change."""
    beyond: Ballot = field(init=False)
    """The highest ballot that any replica is known to have promised."""
    phase: Phase = Phase.UNKNOWN
    noop: bool = False
    """True if the vote or decision is for a no-op."""
    value: bytes | None = None
    """The leader's proposed value, whatever was voted for since. The only alternative to it is a no-op."""
    commands: tuple[Command, ...] = ()
    access: AccessSet | None = None
    initial: Dependencies | None = None
    """The dependencies that the leader proposed."""
    ticket: Ticket = 0
    """The ticket under which the decision is durable."""
    due: float = 0.0
    """When to recover it if it is still undecided."""
    tries: int = 0
    own: bool = False
    """True if this incarnation proposed it, so that clients may still be waiting."""

    def __post_init__(self) -> None:
        self.id = (self.space, self.number)
        self.voted = self.beyond = self.ballot

    @property
    def decided(self) -> bool:
        return self.phase is Phase.COMMITTED

    def __repr__(self) -> str:
        what = "no-op" if self.noop else f"{len(self.value)} bytes" if self.value is not None else "unknown"
        return (
            f"<Instance {self.space}.{self.number} {self.phase.name.lower()} {what} {self.dependencies}, "
            f"promised {self.ballot}, voted {self.voted}>"
        )


@dataclass(slots=True, eq=False)
class Space:
    """The instances that one member leads."""

    replica: ReplicaId
    rank: int
    executed: int = 0
    above: set[int] = field(default_factory=set)
    """Numbers executed beyond ``executed``."""
    decided: int = 0
    known: int = 0
    highest: int = 0
    live: dict[int, Instance] = field(default_factory=dict)
    """The known, unexecuted instances."""

    def has_executed(self, number: int) -> bool:
        return number <= self.executed or number in self.above
