"""What can be seen of PigPaxos: what of MultiPaxos, wherever on its way a message is."""

from __future__ import annotations

from msgspec.structs import replace

from replica.consensus.interface import ReplicaId, Send
from replica.consensus.pigpaxos.messages import Relay, Vote
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


class PigPaxosChecker(MultiPaxosChecker):
    """MultiPaxos' promises, of messages that go over relays."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """See the base. What a relay passes on was said by others."""
        message = send.message
        if isinstance(message, Relay):
            send = replace(send, message=message.message)
        elif isinstance(message, Vote):
            send = replace(send, message=message.accepted)
        super().sent(replica, send, epoch)
