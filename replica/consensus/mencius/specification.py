"""The `ProtocolSpec` declaration of Mencius."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import CAPABILITIES, TABLES, LogMessage
from replica.consensus.interface import ProtocolSpec
from replica.consensus.multipaxos.options import validate
from replica.consensus.simulation_spec import SimulationSpec, switchable_except

from .options import MenciusOptions
from .protocol import Mencius

PROTOCOL: Final = ProtocolSpec(
    name="mencius",
    summary="Mencius: a total order with a rotating leader; each replica leads its share of the slots.",
    capabilities=CAPABILITIES,
    messages=(LogMessage,),
    tables=TABLES,
    options=MenciusOptions,
    create=Mencius,
    validate=validate,
    by_member=True,
    simulation=SimulationSpec(invariants="mencius", slow_links=True, switches_to=switchable_except("mencius")),
)
