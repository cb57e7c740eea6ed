"""When a voter may start an election. Its randomized timeout is only the earliest moment.

Each `Cause` has a deadline of its own, and the latest one holds. Suppose that the timeout is 1 s, and that the leader
was last heard at second 10. A follower would start a PreVote at 11. If its disk needs three timeouts for an election,
it waits until 13. If it has also promised its leader a lease until 14, it waits until 14, and the cause is the lease.
"""

from __future__ import annotations

from enum import Enum
from math import inf
from typing import Final, NamedTuple

NEVER: Final = -inf
"""The time of something that has not happened, and so delays nothing."""


class Cause(Enum):
    """Why a voter waits."""

    LEADER_CONTACT = "it has heard a leader, or voted, within its timeout"
    HANDOVER = "it has just transferred its leadership"
    LEASE = "it has granted a lease"
    SICK_DISK = "its disk is stalled or full"
    LATE_VOTES = "votes came late before, and may come late again"
    SLOW_DISK = "an election takes longer on its disk"
    LINKS = "what it waits for may still be on a slow link, or it backs off after failed campaigns"

    @property
    def may_end_early(self) -> bool:
        """True if the deadline rests on a measurement of a disk or a link, which may improve before it."""
        return self not in {Cause.LEADER_CONTACT, Cause.HANDOVER, Cause.LEASE}


class StretchedWait(NamedTuple):
    """A wait that began at `since`, and lasts `stretch` times the timeout."""

    since: float = NEVER
    stretch: float = 1.0


class Waits(NamedTuple):
    """What a voter knows when its timer expires. A default delays nothing."""

    heard_at: float = NEVER
    abstains_until: float = NEVER
    lease_until: float = NEVER
    has_sick_disk: bool = False
    awaits_votes_until: float = NEVER
    disk: StretchedWait = StretchedWait()
    links: StretchedWait = StretchedWait()


class Deadline(NamedTuple):
    """The time before which a voter starts no election, and the reason."""

    at: float
    cause: Cause


def election_deadline(timeout_s: float, waits: Waits) -> Deadline:
    """Return the latest of the deadlines of all causes."""
    deadlines = (
        Deadline(waits.heard_at + timeout_s, Cause.LEADER_CONTACT),
        Deadline(waits.abstains_until, Cause.HANDOVER),
        Deadline(waits.lease_until, Cause.LEASE),
        Deadline(inf if waits.has_sick_disk else NEVER, Cause.SICK_DISK),
        Deadline(waits.awaits_votes_until, Cause.LATE_VOTES),
        Deadline(waits.disk.since + waits.disk.stretch * timeout_s, Cause.SLOW_DISK),
        Deadline(waits.links.since + waits.links.stretch * timeout_s, Cause.LINKS),
    )
    return max(deadlines, key=lambda each: each.at)
