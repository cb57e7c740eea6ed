"""The `ProtocolSpec` declaration of SDPaxos."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import CAPABILITIES, TABLES
from replica.consensus.interface import ProtocolSpec
from replica.consensus.multipaxos.options import validate
from replica.consensus.simulation_spec import SimulationSpec, switchable_except

from .messages import MESSAGES
from .options import SdPaxosOptions
from .protocol import SdPaxos

PROTOCOL: Final = ProtocolSpec(
    name="sdpaxos",
    summary="SDPaxos: each replica replicates its own clients' commands, and a sequencer orders them.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=SdPaxosOptions,
    create=SdPaxos,
    validate=validate,
    by_member=True,
    simulation=SimulationSpec(
        invariants="sdpaxos",
        slow_links=True,
        # Every operation is decided twice, in two of several logs. A window of 1, or one operation per catch-up
        # message, is too slow for the liveness check.
        options={"chunk_bytes_max": (100, 1000, 1 << 20), "window_slots": (16, 1024, 1024)},
        counters=("filled", "handed_home"),
        switches_to=switchable_except("sdpaxos"),
    ),
)
