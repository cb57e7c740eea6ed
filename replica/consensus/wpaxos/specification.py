"""WPaxos's `ProtocolSpec`: its name, capabilities, messages and tables."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES, TABLES
from .options import WPaxosOptions, quorums_of, refit_options, validate
from .protocol import WPaxos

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

PROTOCOL: Final = ProtocolSpec(
    name="wpaxos",
    summary="WPaxos: an owner for every key, which moves to where the key is used; quorums by zones.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=WPaxosOptions,
    create=WPaxos,
    validate=validate,
    quorums=quorums_of,
    refit=refit_options,
    inherits=True,
    simulation=SimulationSpec(
        invariants="wpaxos",
        slow_links=True,
        counters=(
            "owned",
            "bundles",
            "untied",
            "steals",
            "forwarded",
            "offers",
            "overtaken",
            "rescues",
            "images",
            "noops",
        ),
    ),
)
