"""The `ProtocolSpec` declarations of MultiPaxos and FPaxos."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.membership import refit
from replica.consensus.simulation_spec import SimulationSpec, switchable_except

from .messages import MESSAGES, TABLES
from .options import FPaxosOptions, MultiPaxosOptions, quorums_of, validate
from .protocol import MultiPaxos

CAPABILITIES: Final = Capabilities(
    total_order=True,
    transactions=True,
    compare_and_set=True,
    exactly_once=True,
    reads=frozenset({"log", "read-index"}),
    routing="leader",
    crash_recovery=True,
    reconfiguration=True,
    follower_reads=True,
    leader_transfer=True,
)

PROTOCOL: Final = ProtocolSpec(
    name="multipaxos",
    summary="MultiPaxos: one leader orders all commands in a log; majorities decide.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=MultiPaxosOptions,
    create=MultiPaxos,
    validate=validate,
    simulation=SimulationSpec(
        invariants="multipaxos",
        slow_links=True,
        options={"commit_delay_s": (0.0, 0.005, 0.005, 0.05)},
        switches_to=switchable_except("multipaxos"),
        successors=("fpaxos",),
    ),
)

FPAXOS: Final = replace(
    PROTOCOL,
    name="fpaxos",
    summary="Flexible Paxos: MultiPaxos with smaller quorums to decide and larger ones to elect, or a grid.",
    options=FPaxosOptions,
    quorums=quorums_of,
    refit=refit,
    simulation=SimulationSpec(
        invariants="fpaxos",
        slow_links=True,
        options={"q2": (0, 0, 0, 1, 2, 3, 4), "commit_delay_s": (0.0, 0.005, 0.005, 0.05)},
        switches_to=switchable_except("fpaxos"),
    ),
)
