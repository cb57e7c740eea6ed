"""The `ProtocolSpec` of chain replication and of CRAQ: names, capabilities, messages and tables."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.simulation_spec import SimulationSpec

from .messages import MESSAGES, TABLES
from .options import ChainOptions, validate
from .protocol import Chain

CAPABILITIES: Final = Capabilities(
    total_order=True,
    transactions=True,
    compare_and_set=True,
    exactly_once=True,
    reads=frozenset({"log"}),
    routing="nearest",
    crash_recovery=True,
    reconfiguration=False,
)


def _with_lease_reads(capabilities: Capabilities, options: ChainOptions) -> Capabilities:
    if not options.view_lease_s:
        return capabilities
    return replace(capabilities, reads=capabilities.reads | {"read-index"}, local_reads=True)


PROTOCOL: Final = ProtocolSpec(
    name="chain",
    summary="Chain replication: writes pass down a chain of replicas and are decided at its tail.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=ChainOptions,
    create=partial(Chain, tail_reads=True),
    narrow=_with_lease_reads,
    validate=validate,
    simulation=SimulationSpec(
        invariants="chain",
        slow_links=True,
        options={"passing_max": (4, 16, 1024), "view_lease_s": (0.0, 0.0, 0.0, 0.3, 1.0, 2.0)},
        clock_drift=lambda options: options.lease_drift if options.view_lease_s else None,
    ),
)

CRAQ: Final = replace(
    PROTOCOL,
    name="craq",
    summary="CRAQ: chain replication in which any replica answers a read, locally if it has leases.",
    create=Chain,
    capabilities=replace(CAPABILITIES, reads=frozenset({"log", "read-index"})),
)
