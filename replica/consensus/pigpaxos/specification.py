"""The `ProtocolSpec` declaration of PigPaxos."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.multipaxos import PROTOCOL as MULTIPAXOS

from .messages import MESSAGES
from .options import PigPaxosOptions, validate
from .protocol import PigPaxos

PROTOCOL: Final = replace(
    MULTIPAXOS,
    name="pigpaxos",
    summary="PigPaxos: MultiPaxos whose leader talks to a few relays, which aggregate the votes of the others.",
    messages=MESSAGES,
    options=PigPaxosOptions,
    create=PigPaxos,
    validate=validate,
)
