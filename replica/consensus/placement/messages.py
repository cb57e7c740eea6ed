"""Wire messages of VPaxos and WanKeeper: those of the partitioned logs, and the relay of decisions."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Message
from replica.consensus.logs.messages import MESSAGES as LOG_MESSAGES
from replica.consensus.multipaxos.messages import Decided

RELAY_LEVEL: Final = 6
"""The feature level from which `Relay` is sent."""


class Relay(Message, frozen=True, tag=4):
    """Decisions of one log, for the recipient to learn and to pass on to the rest of its region."""

    log: int
    decided: Decided


MESSAGES: Final = (*LOG_MESSAGES, Relay)
