"""The `ProtocolSpec` declaration of SDPaxos."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import CAPABILITIES, TABLES
from replica.consensus.interface import ProtocolSpec
from replica.consensus.multipaxos.options import validate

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
)
