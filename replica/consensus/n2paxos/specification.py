"""The `ProtocolSpec` declaration of N²Paxos."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import FOLLOWER_READS_LEVEL
from replica.consensus.multipaxos import PROTOCOL as MULTIPAXOS
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES
from .protocol import N2Paxos

PROTOCOL: Final = replace(
    MULTIPAXOS,
    name="n2paxos",
    summary="N²Paxos: MultiPaxos whose votes go to every replica, so that the client's nearest one answers.",
    capabilities=replace(MULTIPAXOS.capabilities, follower_writes=True),
    messages=MESSAGES,
    create=N2Paxos,
    feature_level=FOLLOWER_READS_LEVEL,
    simulation=SimulationSpec(invariants="n2paxos", slow_links=True, counters=("forwarded", "learned_slots")),
)
