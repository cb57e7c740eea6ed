"""The `ProtocolSpec` declaration of Mencius."""

from __future__ import annotations

from typing import Final

from replica.consensus.composition.merged_logs import TABLES, LogMessage
from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.multipaxos.options import validate

from .options import MenciusOptions
from .protocol import Mencius

PROTOCOL: Final = ProtocolSpec(
    name="mencius",
    summary="Mencius: one order, in which the replicas take turns; each leads the slots that are its own.",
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
    messages=(LogMessage,),
    tables=TABLES,
    options=MenciusOptions,
    create=Mencius,
    validate=validate,
    by_member=True,
)
