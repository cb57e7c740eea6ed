"""The `ProtocolSpec` declaration of PigPaxos."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.consensus.multipaxos import PROTOCOL as MULTIPAXOS
from replica.consensus.simulation_spec import SimulationSpec, switchable_except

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
    simulation=SimulationSpec(
        invariants="pigpaxos",
        slow_links=True,
        options={"relay_groups": (0, 1, 2)},  # by default, three replicas use no relay
        switches_to=switchable_except("pigpaxos"),
    ),
)
