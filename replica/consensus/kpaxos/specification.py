"""The `ProtocolSpec` declaration of KPaxos."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.logs.messages import MESSAGES
from replica.consensus.multipaxos.messages import TABLES
from replica.consensus.simulation_spec import SimulationSpec

from .options import KPaxosOptions, validate
from .protocol import KPaxos

PROTOCOL: Final = ProtocolSpec(
    name="kpaxos",
    summary="KPaxos: keys are partitioned into groups, each with a MultiPaxos and a leader of its own.",
    capabilities=Capabilities(
        total_order=False,
        transactions=False,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"log"}),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=True,
        footprints=True,
    ),
    messages=MESSAGES,
    tables=TABLES,
    options=KPaxosOptions,
    create=KPaxos,
    validate=validate,
    simulation=SimulationSpec(
        invariants="kpaxos",
        slow_links=True,
        # One log may have most keys, which take a slot each: a window of 1 is too slow for the liveness check.
        options={"window_slots": (4, 16, 1024), "groups": (0, 0, 1, 2)},
    ),
)
