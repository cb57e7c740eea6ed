"""The `ProtocolSpec` shared by VPaxos and WanKeeper."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from replica.consensus.interface import Capabilities, Context, Protocol, ProtocolSpec
from replica.consensus.multipaxos.messages import TABLES
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES
from .options import PlacementOptions, quorums_of, validate

CAPABILITIES: Final = Capabilities(
    total_order=False,
    transactions=False,
    compare_and_set=True,
    exactly_once=True,
    reads=frozenset({"log"}),
    routing="nearest",
    crash_recovery=True,
    reconfiguration=True,
    footprints=True,
)


def specify(name: str, summary: str, create: Callable[[Context, Any], Protocol]) -> ProtocolSpec:
    """Return the specification of a protocol that is built on `RegionalLogs`."""
    return ProtocolSpec(
        name=name,
        summary=summary,
        capabilities=CAPABILITIES,
        messages=MESSAGES,
        tables=TABLES,
        options=PlacementOptions,
        create=create,
        validate=validate,
        quorums=quorums_of,
        simulation=SimulationSpec(
            invariants="vpaxos",
            slow_links=True,
            # One log may have most keys, which take a slot each: a window of 1 is too slow for the liveness check.
            options={"window_slots": (4, 16, 1024)},
        ),
    )
