"""The `ProtocolSpec` declaration of PigPaxos."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import ProtocolSpec
from replica.consensus.multipaxos.messages import TABLES
from replica.consensus.multipaxos.specification import CAPABILITIES

from .messages import MESSAGES
from .options import PigPaxosOptions, validate
from .protocol import PigPaxos

PROTOCOL: Final = ProtocolSpec(
    name="pigpaxos",
    summary="PigPaxos: MultiPaxos whose leader talks to a few relays, which aggregate the votes of the others.",
    capabilities=CAPABILITIES,
    messages=MESSAGES,
    tables=TABLES,
    options=PigPaxosOptions,
    create=PigPaxos,
    validate=validate,
)
