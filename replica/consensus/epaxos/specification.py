"""EPaxos's `ProtocolSpec`: its name, capabilities, messages and tables."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES, TABLES
from .options import EPaxosOptions, quorums_of, validate
from .protocol import EPaxos

CAPABILITIES: Final = Capabilities(
    total_order=False,
    transactions=True,
    compare_and_set=True,
    exactly_once=True,
    reads=frozenset({"log"}),
    routing="nearest",
    crash_recovery=True,
    reconfiguration=True,
    footprints=True,
    shared_puts_max=EPaxosOptions().batch_max,
)


def _limit_shared_puts(capabilities: Capabilities, options: EPaxosOptions) -> Capabilities:
    """Let puts share a command only if they fit one instance, which interferes as their union anyway."""
    return replace(capabilities, shared_puts_max=min(capabilities.shared_puts_max, options.batch_max))


PROTOCOL: Final = ProtocolSpec(
    name="epaxos",
    summary="EPaxos: every replica proposes; only commands that interfere are ordered, by their dependencies.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=EPaxosOptions,
    create=EPaxos,
    validate=validate,
    narrow=_limit_shared_puts,
    quorums=quorums_of,
    simulation=SimulationSpec(
        invariants="epaxos",
        slow_links=True,
        options={
            "window_instances": (4, 16, 128, 128),  # 1, with batches of 1, is too slow for the liveness check
            "tail_instances": (1, 2, 10, 50, 4096),
            "tail_bytes_max": (0, 1000, 64 << 20, 64 << 20),
            "recovery_s": (0.05, 0.2, 0.5, 0.5, 1.0),
            "fast_path": (True,) * 7 + (False,),
        },
        counters=("fast", "slow", "entangled", "recoveries", "noops", "validations", "kept", "waits"),
    ),
)
