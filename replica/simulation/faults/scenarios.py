"""What may befall a simulated cluster: single faults, and stories of several that follow each other."""

from __future__ import annotations

import random
from typing import Final

import msgspec

LEADER: Final = "leader"

ANY: Final = "any"

SAME: Final = "same"
"""The host that the last fault with a target struck."""

OTHER: Final = "other"
"""Any but that one."""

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
"""The boundaries at which a process may be made to die; "" is whichever comes."""

TIMERS_LAST: Final = "timers last"
"""A pause after which a process looks at what has arrived before it looks at its timers."""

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
"""Shapes of partitions: one replica cut off; one that hears nothing; one that nobody hears; two groups; a chain in
which only neighbours hear each other; all connected through one alone; one pair; one direction of one pair; any set
of directions; one replica cut off from all clients."""


class Fault(msgspec.Struct, frozen=True, kw_only=True):
    """One thing that goes wrong (or that an operator does) at ``at``; the other fields depend on the kind."""

    at: float
    kind: str
    target: str = ANY
    seconds: float = 0.0
    detail: str = ""
    number: float = 0.0


def log_uniform(draw: random.Random, low: float, high: float) -> float:
    """A number between two bounds, every order of magnitude as likely as any other."""
    return float(low * (high / low) ** draw.random())


def _isolated_leader(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A leader is cut off and does not notice; those who replace it crash; then its old messages arrive."""
    lasts = unit * draw.uniform(0.8, 3.0)
    return [
        Fault(at=at, kind="clock rate", target=LEADER, number=draw.uniform(0.2, 1.0), seconds=2 * lasts),
        Fault(at=at, kind="partition", target=SAME, detail="isolate", seconds=lasts, number=1.0),
        *(
            Fault(
                at=at + lasts * draw.uniform(0.3, 1.0),
                kind="crash",
                target=OTHER,
                detail=draw.choice(("process/", "power/")),
                number=float(draw.randrange(1, 6)),
                seconds=unit * log_uniform(draw, 0.01, 0.2),
            )
            for _ in range(draw.randrange(1, 4))
        ),
    ]


def _paused_leader(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A leader stands still for long, is replaced, and goes on where it was; its successors crash meanwhile."""
    lasts = unit * draw.uniform(0.8, 3.0)
    return [
        Fault(at=at, kind="pause", target=LEADER, seconds=lasts, detail=draw.choice(("now", "", "before an answer"))),
        *(
            Fault(
                at=at + lasts * draw.uniform(0.5, 1.05),
                kind="crash",
                target=OTHER,
                detail="process/",
                number=float(draw.randrange(1, 6)),
                seconds=unit * log_uniform(draw, 0.01, 0.2),
            )
            for _ in range(draw.randrange(0, 3))
        ),
    ]


def expired_lease(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A leader is cut off and stands still; it goes on, with what clients sent it meanwhile, while it is still cut off.

    For protocols with leases: others lead by then, and its own lease has run out without its noticing.
    """
    lasts = unit * draw.uniform(1.5, 3.0)
    return [
        Fault(at=at, kind="pause", target=LEADER, seconds=lasts, detail=TIMERS_LAST),
        Fault(at=at, kind="partition", target=SAME, detail="isolate", seconds=lasts + unit),
        # Some of those who had turned away come back shortly before.
        *(Fault(at=at + lasts - unit * draw.uniform(0.0, 0.4), kind="client move") for _ in range(6)),
    ]


def _repeated_leader_crashes(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """Whoever leads crashes, again and again."""
    return [
        Fault(
            at=at + index * unit * draw.uniform(0.6, 1.8),
            kind="crash",
            target=LEADER,
            detail=draw.choice(("process/", "power/")) + draw.choice(CRASH_POINTS),
            number=float(draw.randrange(1, 4)),
            seconds=unit * log_uniform(draw, 0.02, 1.0),
        )
        for index in range(draw.randrange(2, 5))
    ]


def _flapping_link(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A link breaks and mends, breaks and mends."""
    shape = draw.choice(("isolate", "deaf", "mute", "one link"))
    step = unit * draw.uniform(0.2, 0.9)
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


def _lagging_replica(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A replica misses so much that the others have forgotten it; then it is needed."""
    lasts = unit * draw.uniform(2.0, 5.0)
    return [
        Fault(at=at, kind="partition", target=ANY, detail="isolate", seconds=lasts),
        *(
            Fault(at=at + lasts * draw.uniform(0.5, 1.0), kind="snapshot", target=draw.choice((LEADER, ANY)))
            for _ in range(4)
        ),
        Fault(
            at=at + lasts * draw.uniform(0.98, 1.1),
            kind="crash",
            target=LEADER,
            detail=draw.choice(("process/", "power/")),
            number=1.0,
            seconds=unit * draw.uniform(1.0, 3.0),
        ),
    ]


def _reelected_slow_leader(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A leader with a slow disk is cut off, replaced, and handed the leadership again while its old writes linger."""
    lasts = unit * draw.uniform(0.9, 1.6)
    return [
        Fault(at=at, kind="slow disk", target=LEADER, number=1e6, seconds=lasts * 1.3),
        Fault(at=at + 0.02 * unit, kind="partition", target=SAME, detail="isolate", seconds=lasts),
        Fault(at=at + lasts + unit * draw.uniform(0.0, 0.3), kind="yield", target=SAME),
        Fault(
            at=at + lasts + unit * draw.uniform(0.1, 1.2),
            kind="crash",
            target=SAME,
            detail="power/",
            number=float(draw.randrange(1, 20)),
            seconds=unit * draw.uniform(0.3, 2.0),
        ),
    ]


def _repeated_power_cuts(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """All lose power, and again while they recover."""
    return [
        Fault(
            at=at + index * unit * log_uniform(draw, 0.03, 1.0),
            kind="power cut",
            seconds=unit * log_uniform(draw, 0.02, 0.3),
        )
        for index in range(draw.randrange(2, 4))
    ]


def _crash_then_power_cut(draw: random.Random, unit: float, at: float) -> list[Fault]:
    """A process dies while it syncs, its successor reads what was never synced, and the machine loses power."""
    soon = unit * log_uniform(draw, 0.02, 0.5)
    return [
        Fault(
            at=at,
            kind="crash",
            target=draw.choice((LEADER, ANY)),
            detail="process/before a commit is reported",
            number=float(draw.randrange(1, 4)),
            seconds=unit * 0.01,
        ),
        Fault(at=at + soon, kind="power cut", seconds=unit * log_uniform(draw, 0.02, 0.3)),
    ]


SCENARIOS: Final = (
    _isolated_leader,
    _paused_leader,
    _repeated_leader_crashes,
    _flapping_link,
    _lagging_replica,
    _reelected_slow_leader,
    _repeated_power_cuts,
    _crash_then_power_cut,
)


def draw_fault(draw: random.Random, kind: str, unit: float, chaos: float) -> Fault:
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
        seconds = log_uniform(draw, 0.05, 4.0) * unit
    elif kind in {"power cut", "rolling restart", "shut down"}:
        seconds = log_uniform(draw, 0.05, 2.0) * unit
    elif kind == "pause":
        seconds = log_uniform(draw, 0.05, 3.0) * unit
        detail = draw.choice(("now", "now", *(point for point in CRASH_POINTS if point != "start")))
    elif kind == "partition":
        detail = draw.choice(PARTITIONS)
        seconds = log_uniform(draw, 0.1, 5.0) * unit
        number = float(draw.random() < 0.5)  # 1: frames are held, 0: dropped
    elif kind == "slow link":
        seconds = log_uniform(draw, 0.5, 5.0) * unit
        number = log_uniform(draw, 0.05, 1.5) * unit
    elif kind == "slow disk":
        seconds = log_uniform(draw, 0.5, 5.0) * unit
        number = log_uniform(draw, 5.0, 300.0)
    elif kind == "clock jump":
        number = log_uniform(draw, 0.1, 20.0) * unit
    elif kind == "clock rate":
        number = draw.uniform(0.5, 2.0)
        seconds = log_uniform(draw, 0.5, 5.0) * unit
    return Fault(at=at, kind=kind, target=target, seconds=seconds, detail=detail, number=number)
