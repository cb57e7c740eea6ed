"""Deterministic simulator for consensus protocols: virtual time, network, disks and faults, replayed from a seed.

This package is public API for protocol authors. It may import `replica.consensus`, `replica.driver`, `replica.kv`,
`replica.verification` and the pure modules of `replica.storage`. It uses no real clock, socket, thread or disk, so it
never imports the node, the transport, the client, asyncio, lmdb or grpc.
"""

from replica.consensus.simulation_spec import SimulationSpec
from replica.simulation.controls import Controls
from replica.simulation.faults.scenarios import Fault
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.plan import PROFILES, FaultProfile, Plan
from replica.simulation.runner import Report, Simulation, SimulationFailure, plan_of, run
from replica.simulation.story import Story
from replica.simulation.violation import Violation

__all__ = [
    "run",
    "Report",
    "SimulationFailure",
    "Violation",
    "plan_of",
    "Plan",
    "Fault",
    "FaultProfile",
    "PROFILES",
    "Controls",
    "InvariantChecker",
    "Simulation",
    "SimulationSpec",
    "Story",
]
