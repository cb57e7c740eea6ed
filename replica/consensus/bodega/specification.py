"""The `ProtocolSpec` declaration of Bodega."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import FOLLOWER_READS_LEVEL
from replica.consensus.multipaxos import PROTOCOL as MULTIPAXOS
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES
from .options import BodegaOptions, validate
from .protocol import Bodega

PROTOCOL: Final = replace(
    MULTIPAXOS,
    name="bodega",
    summary="Bodega: MultiPaxos with local reads everywhere; assumes bounded clock drift, and writes wait for all.",
    capabilities=replace(MULTIPAXOS.capabilities, local_reads=True),
    messages=MESSAGES,
    options=BodegaOptions,
    create=Bodega,
    validate=validate,
    feature_level=FOLLOWER_READS_LEVEL,
    simulation=SimulationSpec(
        invariants="bodega",
        slow_links=True,
        options={"roster_lease_s": (0.3, 1.0, 1.0, 2.0), "vote_notices": (False, True), "lease_drift": (0.1, 0.1, 0.3)},
        clock_drift=lambda options: options.lease_drift,
        counters=("local_reads", "fallback_reads", "roster_departures"),
    ),
)
