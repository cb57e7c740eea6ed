"""CASPaxos's `ProtocolSpec`: its name, capabilities, messages and tables."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES, REGISTER_CODEC, TABLES
from .options import CasPaxosOptions, validate
from .protocol import CasPaxos

PROTOCOL: Final = ProtocolSpec(
    name="caspaxos",
    summary="CASPaxos: one register per key, updated by change functions, without a log or a leader.",
    capabilities=Capabilities(
        total_order=False,
        transactions=False,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"quorum"}),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=False,
        footprints=True,
        registers=True,
    ),
    messages=MESSAGES,
    tables=TABLES,
    register_codec=REGISTER_CODEC,
    options=CasPaxosOptions,
    create=CasPaxos,
    validate=validate,
    simulation=SimulationSpec(slow_links=True),
)
