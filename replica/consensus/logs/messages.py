"""Wire messages of the partitioned-log protocols: per-log MultiPaxos messages, forwarding and delivery reports."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Command, Message
from replica.consensus.multipaxos.messages import AnyMessage


class LogMessage(Message, frozen=True, tag=1):
    """A MultiPaxos message of one log."""

    log: int
    message: AnyMessage


class Forward(Message, frozen=True, tag=2):
    """Commands for one log's leader to propose. Their clients wait at the sender."""

    log: int
    commands: tuple[Command, ...]


class DeliveryReport(Message, frozen=True, tag=3):
    """The sender's last delivered slot in each log."""

    delivered: tuple[int, ...]


MESSAGES: Final = (LogMessage, Forward, DeliveryReport)
