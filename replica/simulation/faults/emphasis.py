"""Targeted scenarios. Plans draw them as moves, and a fault profile can request them by name."""

from __future__ import annotations

import random
from typing import Final

import msgspec

from replica.simulation.faults.scenarios import (
    ANY,
    DECISION,
    FOLLOWER,
    LEADER,
    NEXT,
    OTHER,
    SAME,
    SCENARIOS,
    SEQUENCER,
    Fault,
    draw_fault,
    expired_lease,
)


def _bursts(draw: random.Random, first: float, last: float, count: int) -> list[Fault]:
    return [Fault(at=draw.uniform(first, last), kind="client burst", number=8.0) for _ in range(count)]


def _competing_votes(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """An isolated leader keeps votes for slots that its successor decides. That one crashes before announcing it."""
    crash = Fault(at=at + 0.45 * timeout, kind="crash", target=OTHER, detail="process/after a delivery is applied")
    return [
        Fault(at=at, kind="partition", target=LEADER, detail="isolate", seconds=timeout * draw.uniform(1.0, 1.5)),
        *(msgspec.structs.replace(crash, number=1.0, seconds=timeout * draw.uniform(0.1, 2.0)) for _ in range(3)),
    ]


def _figure_8(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """Figure 8 of the Raft paper: two leaders in turn append entries that reach no peer. The first is elected again,
    and crashes once it has applied something. Then the second returns.
    """
    back = timeout * draw.uniform(1.0, 1.4)
    return [
        Fault(at=at, kind="partition", target=LEADER, detail="isolate", seconds=back),
        *(Fault(at=at, kind="client burst", number=32.0) for _ in range(8)),  # more than one round of appends
        Fault(at=at, kind="isolate successor", seconds=timeout * draw.uniform(1.8, 2.5)),
        Fault(
            at=at + back + 0.1 * timeout,
            kind="crash",
            target=SAME,
            detail="process/after a delivery is applied",
            number=1.0,
            seconds=3 * timeout,
        ),
    ]


def _unsynced_votes(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """The followers' processes die while they sync a vote. They restart at once, and the leader asks again."""
    crash = Fault(at=at - 0.01 * timeout, kind="crash", target=FOLLOWER, detail="process/before a commit is reported")
    return [msgspec.structs.replace(crash, number=1.0, seconds=timeout * draw.uniform(0.0, 0.02)) for _ in range(5)]


def _unannounced_decisions(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A leader's messages are lost while it awaits slow votes. It decides, and its successor has to recover slowly."""
    slow = Fault(at=at - 0.01 * timeout, kind="slow disk", target=FOLLOWER, number=100.0, seconds=2.5 * timeout)
    mute = Fault(at=at + 0.01 * timeout, kind="partition", target=LEADER, detail="mute", seconds=2 * timeout)
    return [*[slow] * 5, mute, *_bursts(draw, at + 0.4 * timeout, at + 1.2 * timeout, 4)]


def _abandoned_writes(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A replica's messages are lost between the two phases of its writes, and it restarts before it can retry."""
    slow = Fault(at=at - 0.01 * timeout, kind="slow disk", number=30.0, seconds=0.05 * timeout)
    return [
        *[slow] * 6,
        *_bursts(draw, at, at + 0.005 * timeout, 4),
        Fault(at=at + 0.012 * timeout, kind="partition", detail="mute", seconds=0.15 * timeout),
        Fault(at=at + 0.15 * timeout, kind="shut down", target=SAME, seconds=0.01 * timeout),
    ]


def _corruption_after_snapshot(_draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """One of the few records that a snapshot has left of an idle replica's log is corrupted."""
    return [
        Fault(at=at + 2.2 * timeout, kind="snapshot", target=ANY),
        Fault(at=at + 2.9 * timeout, kind="corrupt", target=SAME),
    ]


def _corrupted_vote(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A bare quorum decides one write. The leader is cut off before it says so, and a voter's log is corrupted."""
    at += 2.5 * timeout  # after the bursts
    return [
        Fault(at=at, trigger=NEXT, kind="cut", target=FOLLOWER, detail="minority"),
        Fault(at=at, trigger=NEXT, kind="client writes", target=LEADER, number=1.0),
        Fault(at=at, trigger=DECISION, kind="corrupt", target=OTHER),
        Fault(at=at, trigger=NEXT, kind="cut", target=SAME, detail="minority"),
        *_bursts(draw, at + timeout, at + 2 * timeout, 2),
    ]


def _overtaken_snapshot(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """The leader keeps truncating its log under load, so a proposal that is merely late makes a follower fetch a
    snapshot. The proposal then arrives before the snapshot does.
    """
    times = [at + timeout * draw.uniform(0.0, 1.0) for _ in range(12)]
    return [
        *(Fault(at=time, kind="snapshot", target=LEADER) for time in times),
        *_bursts(draw, at, at + timeout, 12),
    ]


def _lost_proposer(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """Proposals reach only the sequencer, which orders them and stops. A proposer loses its disk."""
    end = at + timeout * draw.uniform(0.05, 0.2)
    return [
        Fault(at=at - 0.01 * timeout, kind="partition", target=SEQUENCER, detail="hub", seconds=0.3 * timeout),
        *_bursts(draw, at, at + 0.02 * timeout, 4),
        Fault(at=end, kind="wipe", target=OTHER),
        Fault(at=end, kind="shut down", target=SAME, seconds=3 * timeout),
    ]


def _busy_replacement(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A member is replaced under load, while one link is cut."""
    return [
        Fault(at=at - 0.5 * timeout, kind="partition", detail="one link", seconds=timeout * draw.uniform(0.5, 3.0)),
        Fault(at=at, kind="replace"),
        *_bursts(draw, at - 0.3 * timeout, at + timeout, 10),
    ]


TARGETED: Final = {
    "expired lease": expired_lease,
    "competing votes": _competing_votes,
    "figure 8": _figure_8,
    "unsynced votes": _unsynced_votes,
    "unannounced decisions": _unannounced_decisions,
    "abandoned writes": _abandoned_writes,
    "corruption after a snapshot": _corruption_after_snapshot,
    "overtaken snapshot": _overtaken_snapshot,
    "lost proposer": _lost_proposer,
    "busy replacement": _busy_replacement,
}
"""The scenarios that need load and an otherwise healthy cluster, by name."""

_BY_NAME: Final = SCENARIOS | TARGETED | {"corrupted vote": _corrupted_vote}


def draw_named(draw: random.Random, name: str, timeout: float, at: float) -> list[Fault]:
    """Draw the scenario of that name or else one fault of that kind, starting at ``at``.

    Bursts of client operations accompany it, because the planned workload may have ended by then.
    """
    if name in _BY_NAME:
        faults = _BY_NAME[name](draw, timeout, at)
    else:
        faults = [msgspec.structs.replace(draw_fault(draw, name, timeout, 0.0), at=at)]
    delays = (-0.005, 0.0, 0.0, *(draw.uniform(0.0, 2.0) for _ in range(4)))
    return faults + [Fault(at=at + delay * timeout, kind="client burst", number=8.0) for delay in delays]
