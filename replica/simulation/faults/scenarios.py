"""The `Fault` record, and generators of random single faults and of multi-fault scenarios."""

from __future__ import annotations

import random
from typing import Final

import msgspec

LEADER: Final = "leader"

SEQUENCER: Final = "sequencer"
"""Targets the host that orders commands, in a protocol where every host accepts them."""

FOLLOWER: Final = "follower"
"""Targets any host but the leader."""

ANY: Final = "any"

SAME: Final = "same"
"""Targets the same host as the previous targeted fault."""

OTHER: Final = "other"
"""Targets any host but that one."""

EVERY: Final = "every"
"""Targets all members. Only for the steps of a move."""

CUT_OFF: Final = "cut off"
"""Targets the minority side of the current cut. Only for the steps of a move."""

NEXT: Final = "next"
"""Triggers as soon as the previous step has been injected."""

NEW_BALLOT: Final = "new ballot"
"""Triggers when a replica sends its first message after its ballot or term has changed."""

ELECTION: Final = "election"
"""Triggers when a replica sends its first message as the leader."""

DECISION: Final = "decision"
"""Triggers when a replica sends its first message after a decision that no other replica knows of."""

LAST_RECORD: Final = "the last record"
"""The detail of a corruption that hits the end of a table."""

CUTS: Final = ("minority", "minority", "minority", "minority", "mute", "alone")
"""Shapes of the partition that a move makes: the largest minority is isolated; its sends are lost; one replica is
isolated.
"""

CRASH_POINTS: Final = (
    "",
    "",
    "",
    "before the sends",
    "between two sends",
    "before a commit",
    "before a commit is reported",
    "after a commit",
    "before a delivery is applied",
    "after a delivery is applied",
    "before the state is committed",
    "before an answer",
    "before a snapshot is staged",
    "after a snapshot is staged",
    "before the anchor is committed",
    "after the anchor is committed",
    "after the state is switched",
    "start",
)
"""Named points at which a process can be crashed; "" means any. Saved plans contain these strings."""

TIMERS_LAST: Final = "timers last"
"""A pause after which the process handles received frames before its expired timers."""

PARTITIONS: Final = (
    "isolate",
    "deaf",
    "mute",
    "halves",
    "chain",
    "hub",
    "one link",
    "one direction",
    "random directions",
    "clients",
)
"""Partition shapes, in order: one replica isolated; one that receives nothing; one whose sends are lost; two groups;
only neighbours connected; all connected through one replica; one link cut; one direction of one link cut; random
directed links cut; one replica cut off from all clients.
"""


class Fault(msgspec.Struct, frozen=True, kw_only=True):
    """One fault or operator action at time ``at``. The meaning of the other fields depends on ``kind``."""

    at: float
    kind: str
    target: str = ANY
    seconds: float = 0.0
    detail: str = ""
    number: float = 0.0
    trigger: str = ""
    """If set, the fault is a step of a move: from ``at`` on it waits for the earlier steps, and then for this event or
    crash point.
    """
    delay_s: float = 0.0
    """The time from the trigger to the injection."""


def log_uniform(draw: random.Random, low: float, high: float) -> float:
    """Draw a number from the log-uniform distribution between two bounds."""
    return float(low * (high / low) ** draw.random())


def _isolated_leader(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A leader is isolated without noticing, its successors crash, and then its old messages arrive."""
    duration = timeout * draw.uniform(0.8, 3.0)
    return [
        Fault(at=at, kind="clock rate", target=LEADER, number=draw.uniform(0.2, 1.0), seconds=2 * duration),
        Fault(at=at, kind="partition", target=SAME, detail="isolate", seconds=duration, number=1.0),
        *(
            Fault(
                at=at + duration * draw.uniform(0.3, 1.0),
                kind="crash",
                target=OTHER,
                detail=draw.choice(("process/", "power/")),
                number=float(draw.randrange(1, 6)),
                seconds=timeout * log_uniform(draw, 0.01, 0.2),
            )
            for _ in range(draw.randrange(1, 4))
        ),
    ]


def _paused_leader(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A leader pauses long enough to be replaced and then resumes. Its successors crash meanwhile."""
    duration = timeout * draw.uniform(0.8, 3.0)
    return [
        Fault(
            at=at, kind="pause", target=LEADER, seconds=duration, detail=draw.choice(("now", "", "before an answer"))
        ),
        *(
            Fault(
                at=at + duration * draw.uniform(0.5, 1.05),
                kind="crash",
                target=OTHER,
                detail="process/",
                number=float(draw.randrange(1, 6)),
                seconds=timeout * log_uniform(draw, 0.01, 0.2),
            )
            for _ in range(draw.randrange(0, 3))
        ),
    ]


def expired_lease(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A leader is isolated and paused, then resumes with queued client requests while still isolated.

    By then another replica leads, and the old leader's lease has expired without its noticing.
    """
    duration = timeout * draw.uniform(1.5, 3.0)
    return [
        Fault(at=at, kind="pause", target=LEADER, seconds=duration, detail=TIMERS_LAST),
        Fault(at=at, kind="partition", target=SAME, detail="isolate", seconds=duration + timeout),
        # Some clients that had switched to other replicas return just before it resumes.
        *(Fault(at=at + duration - timeout * draw.uniform(0.0, 0.4), kind="client move") for _ in range(6)),
    ]


def _repeated_leader_crashes(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """Each new leader crashes in turn."""
    return [
        Fault(
            at=at + index * timeout * draw.uniform(0.6, 1.8),
            kind="crash",
            target=LEADER,
            detail=draw.choice(("process/", "power/")) + draw.choice(CRASH_POINTS),
            number=float(draw.randrange(1, 4)),
            seconds=timeout * log_uniform(draw, 0.02, 1.0),
        )
        for index in range(draw.randrange(2, 5))
    ]


def _flapping_link(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A link repeatedly fails and recovers."""
    shape = draw.choice(("isolate", "deaf", "mute", "one link"))
    step = timeout * draw.uniform(0.2, 0.9)
    return [
        Fault(
            at=at + index * step,
            kind="partition",
            target=LEADER if index == 0 else SAME,
            detail=shape,
            seconds=step * draw.uniform(0.3, 0.9),
            number=float(draw.random() < 0.5),
        )
        for index in range(draw.randrange(3, 6))
    ]


def _lagging_replica(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A replica falls behind the others' truncated logs, and is then needed for a quorum."""
    duration = timeout * draw.uniform(2.0, 5.0)
    return [
        Fault(at=at, kind="partition", target=ANY, detail="isolate", seconds=duration),
        *(
            Fault(at=at + duration * draw.uniform(0.5, 1.0), kind="snapshot", target=draw.choice((LEADER, ANY)))
            for _ in range(4)
        ),
        Fault(
            at=at + duration * draw.uniform(0.98, 1.1),
            kind="crash",
            target=LEADER,
            detail=draw.choice(("process/", "power/")),
            number=1.0,
            seconds=timeout * draw.uniform(1.0, 3.0),
        ),
    ]


def _reelected_slow_leader(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A leader with a slow disk is isolated, replaced, and made leader again while its old writes are pending."""
    duration = timeout * draw.uniform(0.9, 1.6)
    return [
        Fault(at=at, kind="slow disk", target=LEADER, number=1e6, seconds=duration * 1.3),
        Fault(at=at + 0.02 * timeout, kind="partition", target=SAME, detail="isolate", seconds=duration),
        Fault(at=at + duration + timeout * draw.uniform(0.0, 0.3), kind="yield", target=SAME),
        Fault(
            at=at + duration + timeout * draw.uniform(0.1, 1.2),
            kind="crash",
            target=SAME,
            detail="power/",
            number=float(draw.randrange(1, 20)),
            seconds=timeout * draw.uniform(0.3, 2.0),
        ),
    ]


def _repeated_power_cuts(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """All hosts lose power, and again during recovery."""
    return [
        Fault(
            at=at + index * timeout * log_uniform(draw, 0.03, 1.0),
            kind="power cut",
            seconds=timeout * log_uniform(draw, 0.02, 0.3),
        )
        for index in range(draw.randrange(2, 4))
    ]


def _crash_then_power_cut(draw: random.Random, timeout: float, at: float) -> list[Fault]:
    """A process dies during a sync, the next one reads the unsynced writes, and then the power fails."""
    soon = timeout * log_uniform(draw, 0.02, 0.5)
    return [
        Fault(
            at=at,
            kind="crash",
            target=draw.choice((LEADER, ANY)),
            detail="process/before a commit is reported",
            number=float(draw.randrange(1, 4)),
            seconds=timeout * 0.01,
        ),
        Fault(at=at + soon, kind="power cut", seconds=timeout * log_uniform(draw, 0.02, 0.3)),
    ]


SCENARIOS: Final = {
    "isolated leader": _isolated_leader,
    "paused leader": _paused_leader,
    "repeated leader crashes": _repeated_leader_crashes,
    "flapping link": _flapping_link,
    "lagging replica": _lagging_replica,
    "re-elected slow leader": _reelected_slow_leader,
    "repeated power cuts": _repeated_power_cuts,
    "crash, then power cut": _crash_then_power_cut,
}
"""The scenarios that any plan may contain, by name."""


def draw_fault(draw: random.Random, kind: str, timeout: float, chaos: float) -> Fault:
    """Draw one fault of the given kind, at a random time within the ``chaos`` seconds of the fault phase."""
    at = draw.uniform(0.05, 0.95) * chaos
    target = draw.choice((LEADER, ANY, ANY))
    seconds = 0.0
    detail = ""
    number = 0.0
    if kind == "crash":
        detail = draw.choice(("power", "process"))
        point = draw.choice(CRASH_POINTS)
        detail += "/" + point
        number = float(draw.randrange(1, 40) if not point else draw.randrange(1, 4))
        seconds = log_uniform(draw, 0.05, 4.0) * timeout
    elif kind in {"power cut", "rolling restart", "shut down"}:
        seconds = log_uniform(draw, 0.05, 2.0) * timeout
    elif kind == "pause":
        seconds = log_uniform(draw, 0.05, 3.0) * timeout
        detail = draw.choice(("now", "now", *(point for point in CRASH_POINTS if point != "start")))
    elif kind == "partition":
        detail = draw.choice(PARTITIONS)
        seconds = log_uniform(draw, 0.1, 5.0) * timeout
        number = float(draw.random() < 0.5)  # 1: frames are held, 0: dropped
    elif kind == "slow link":
        seconds = log_uniform(draw, 0.5, 5.0) * timeout
        number = log_uniform(draw, 0.05, 1.5) * timeout
    elif kind == "slow disk":
        seconds = log_uniform(draw, 0.5, 5.0) * timeout
        number = log_uniform(draw, 5.0, 300.0)
    elif kind == "clock jump":
        number = log_uniform(draw, 0.1, 20.0) * timeout
    elif kind == "clock rate":
        number = draw.uniform(0.5, 2.0)
        seconds = log_uniform(draw, 0.5, 5.0) * timeout
    return Fault(at=at, kind=kind, target=target, seconds=seconds, detail=detail, number=number)
