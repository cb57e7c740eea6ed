"""SDPaxos wire messages: those of the logs, the sequencer's votes, and notices of slots that await a value."""

from __future__ import annotations

from typing import Final

from replica.consensus.ballots import Ballot
from replica.consensus.composition.merged_logs import LogMessage
from replica.consensus.interface import Message


class SequencerVote(Message, frozen=True, tag=2):
    """The sequencer's own votes at `ballot` in `count` order slots from `first` on are durable."""

    ballot: Ballot
    first: int
    count: int


class OrderNotice(Message, frozen=True, tag=3):
    """To a log's leader: the log is ordered up to `slot`, and the sender is waiting for those slots."""

    log: int
    slot: int


MESSAGES: Final = (LogMessage, SequencerVote, OrderNotice)
