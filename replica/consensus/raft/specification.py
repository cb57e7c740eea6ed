"""The `ProtocolSpec` declaration of Raft."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.simulation_spec import SimulationSpec, switchable_except

from .messages import MESSAGES, TABLES
from .options import RaftOptions, describe_weaknesses, validate
from .protocol import Raft

CAPABILITIES: Final = Capabilities(
    total_order=True,
    transactions=True,
    compare_and_set=True,
    exactly_once=True,
    reads=frozenset({"log", "read-index", "lease"}),
    routing="leader",
    crash_recovery=True,
    reconfiguration=True,
    follower_reads=True,
    leader_transfer=True,
)


def narrow(capabilities: Capabilities, options: RaftOptions) -> Capabilities:
    """Remove lease reads from the capabilities unless `lease_s` is set."""
    return capabilities if options.lease_s else replace(capabilities, reads=capabilities.reads - {"lease"})


PROTOCOL: Final = ProtocolSpec(
    name="raft",
    summary="Raft: a leader elected for a term orders all commands in its log; majorities commit.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=RaftOptions,
    create=Raft,
    validate=validate,
    narrow=narrow,
    option_levels={"pre_vote": 10, "check_quorum": 10},
    weaknesses=describe_weaknesses,
    simulation=SimulationSpec(
        invariants="raft",
        slow_links=True,
        options={
            "lease_s": (0.0, 0.0, 0.0, 0.3, 0.4),
            "lease_drift": (0.1, 0.1, 0.3),
            "pre_vote": (True, True, True, True, False),
            "check_quorum": (True, True, True, True, False),
            "commit_delay_s": (0.0, 0.005, 0.005, 0.05),
        },
        clock_drift=lambda options: options.lease_drift if options.lease_s else None,
        switches_to=switchable_except("raft"),
        successors=("multipaxos",),
    ),
)
