"""Messages of the logs, and what the sequencer adds to them."""

from __future__ import annotations

from typing import Final

from replica.consensus.ballots import Ballot
from replica.consensus.composition.merged_logs import LogMessage
from replica.consensus.interface import Message


class Voted(Message, frozen=True, tag=2):
    """The sequencer's own votes at ``ballot`` in the ``count`` slots of the order from ``first`` on are durable."""

    ballot: Ballot
    first: int
    count: int


class Placed(Message, frozen=True, tag=3):
    """A log has places in the order up to ``slot``, and the sender waits for what is there."""

    log: int
    slot: int


MESSAGES: Final = (LogMessage, Voted, Placed)
