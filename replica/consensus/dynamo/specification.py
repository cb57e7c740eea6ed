"""Dynamo's `ProtocolSpec`: its name, capabilities, messages and tables."""

from __future__ import annotations

from typing import Final

from replica.consensus.abd.messages import REGISTER_CODEC, TABLE, Register
from replica.consensus.handover.messages import TABLES as HANDOVER_TABLES
from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES
from .options import DynamoOptions, refit_options, validate
from .protocol import Dynamo

PROTOCOL: Final = ProtocolSpec(
    name="dynamo",
    summary="Dynamo: one always-writable, eventually consistent register per key; not linearizable.",
    capabilities=Capabilities(
        total_order=False,
        transactions=False,
        compare_and_set=False,
        exactly_once=False,
        linearizable=False,
        reads=frozenset(),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=True,
        footprints=True,
        registers=True,
    ),
    messages=MESSAGES,
    tables={TABLE: Register, **HANDOVER_TABLES},
    options=DynamoOptions,
    create=Dynamo,
    validate=validate,
    refit=refit_options,
    inherits=True,
    register_codec=REGISTER_CODEC,
    registers=(TABLE, lambda register: (register.stamp, register.record)),
    simulation=SimulationSpec(
        invariants="dynamo",
        slow_links=True,
        options={"hints_max": (1, 1, 4, 16384)},
        counters=("comparisons", "differences", "hints_sent", "writes"),
    ),
)
