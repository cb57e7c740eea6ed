"""The message that N²Paxos adds to those of MultiPaxos, whose tags are below 20."""

from __future__ import annotations

from typing import Final

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Command, Message
from replica.consensus.multipaxos.messages import MESSAGES as MULTIPAXOS_MESSAGES


class Forward(Message, frozen=True, tag=21):
    """Commands of the sender's clients, for the leader to propose. Has no reply."""

    commands: tuple[Command, ...]
    ballot: Ballot
    """The only ballot in which the commands without a session may be proposed."""
    delivered: int
    """The last slot that the sender has delivered. It still waits for the commands, so they can only be later."""


MESSAGES: Final = (*MULTIPAXOS_MESSAGES, Forward)
