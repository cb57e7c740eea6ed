"""The `ProtocolSpec` declaration of SDPaxos."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import TABLES
from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.multipaxos.options import validate

from .messages import MESSAGES
from .options import SdPaxosOptions
from .protocol import SdPaxos

PROTOCOL: Final = ProtocolSpec(
    name="sdpaxos",
    summary="SDPaxos: each replica replicates its own clients' commands, and a sequencer orders them.",
    capabilities=Capabilities(
        total_order=True,
        transactions=True,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"log"}),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=True,
    ),
    messages=MESSAGES,
    tables=TABLES,
    options=SdPaxosOptions,
    create=SdPaxos,
    validate=validate,
    by_member=True,
)
