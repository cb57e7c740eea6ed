"""Messages of several logs, and commands on their way to a leader."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Command, Message
from replica.consensus.multipaxos.messages import AnyMessage


class LogMessage(Message, frozen=True, tag=1):
    """A message of one log's MultiPaxos."""

    log: int
    message: AnyMessage


class Forward(Message, frozen=True, tag=2):
    """Have these commands decided, which are all of one log; their clients wait at the sender."""

    log: int
    commands: tuple[Command, ...]


class Standing(Message, frozen=True, tag=3):
    """How far the sender has delivered each log."""

    delivered: tuple[int, ...]


MESSAGES: Final = (LogMessage, Forward, Standing)
