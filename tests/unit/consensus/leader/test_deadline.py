"""The worked case of the election deadline, and each of its causes."""

from math import inf

import pytest

from replica.consensus.leader.deadline import Cause, StretchedWait, Waits, election_deadline


@pytest.mark.parametrize(
    ("waits", "at", "cause"),
    [
        ({}, 11, Cause.LEADER_CONTACT),
        ({"disk": StretchedWait(10, 3)}, 13, Cause.SLOW_DISK),
        ({"disk": StretchedWait(10, 3), "lease_until": 14}, 14, Cause.LEASE),
        ({"abstains_until": 12}, 12, Cause.HANDOVER),
        ({"awaits_votes_until": 12}, 12, Cause.LATE_VOTES),
        ({"links": StretchedWait(10.5, 2)}, 12.5, Cause.LINKS),
        ({"has_sick_disk": True, "lease_until": 14}, inf, Cause.SICK_DISK),
    ],
)
def test_the_latest_deadline_holds(waits, at, cause):
    assert election_deadline(1, Waits(heard_at=10, **waits)) == (at, cause)
