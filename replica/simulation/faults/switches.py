"""Protocol switches as faults: draws the target protocols and options, and crashes that hit the switch itself."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Sequence
from typing import Final

from replica.consensus.interface import Options
from replica.simulation.faults.scenarios import ANY, LEADER, Fault, log_uniform

SWITCHES_MAX: Final = 6

EPOCH_CRASH_POINTS: Final = (
    "between two sends",
    "before a commit is reported",
    "before a snapshot is staged",
    "after a snapshot is staged",
    "before the anchor is committed",
    "after the anchor is committed",
    "after the state is switched",
)
"""The crash points that a replica passes from the proposal of a seal to the start of the next epoch."""


def encode_switch(protocol: str, options: Options) -> str:
    """Return the `Fault.detail` of a switch."""
    return f"{protocol} {json.dumps(options, sort_keys=True)}"


def decode_switch(detail: str) -> tuple[str, Options]:
    """Return the protocol and the options of a switch."""
    protocol, brace, rest = detail.partition(" {")
    return protocol, json.loads("{" + rest) if brace else {}


def draw_switches(
    draw: random.Random,
    targets: Sequence[str],
    draw_options: Callable[[str], Options],
    *,
    timeout: float,
    chaos: float,
    crashes: bool,
) -> list[Fault]:
    """Draw switches to random ``targets``. With ``crashes``, replicas crash in the middle of half of them."""
    faults = []
    for _ in range(draw.randint(2, SWITCHES_MAX)):
        at, target = draw.uniform(0.05, 0.95) * chaos, draw.choice(targets)
        faults.append(Fault(at=at, kind="switch", detail=encode_switch(target, draw_options(target))))
        if crashes and draw.random() < 0.5:
            faults += [
                Fault(
                    at=at,
                    kind="crash",
                    target=draw.choice((LEADER, ANY)),
                    detail=draw.choice(("process/", "power/")) + draw.choice(EPOCH_CRASH_POINTS),
                    number=1.0,
                    seconds=timeout * log_uniform(draw, 0.02, 3.0),
                )
                for _ in range(draw.randint(1, 2))
            ]
    return faults
