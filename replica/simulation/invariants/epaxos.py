"""What EPaxos' own messages give away."""

from __future__ import annotations

from typing import TypeAlias

from replica.consensus.epaxos.interference import AccessSet, access_set_of
from replica.consensus.epaxos.messages import Accept, Commit, Dependencies, InstanceId, PreAccept
from replica.consensus.interface import Configuration, ReplicaId, Send
from replica.consensus.slots.values import Batch, decode_value
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.violation import Violation

Decision: TypeAlias = tuple[bool, Dependencies]
"""Is it nothing at all, and what does it depend on?"""


class EPaxosChecker(InvariantChecker):
    """Of EPaxos: an instance has one value and one decision, and of two decided ones that interfere one depends on the
    other. The last shows at once, where the states of replicas would differ only after a restart.
    """

    checks = ("one value per instance", "one decision per instance", "interference is seen")

    def __init__(self) -> None:
        self._values: dict[InstanceId, bytes] = {}
        self._decisions: dict[InstanceId, Decision] = {}
        self._touches: dict[int, dict[InstanceId, AccessSet]] = {}
        """By epoch: whatever an epoch has decided is executed before the next begins."""
        self._ranks: dict[int, dict[ReplicaId, int]] = {}

    def entered(self, configuration: Configuration) -> None:
        """See the base."""
        self._ranks[configuration.epoch] = {member: rank for rank, member in enumerate(configuration.replicas)}

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """See the base."""
        message = send.message
        if isinstance(message, PreAccept | Accept | Commit) and message.value:
            name = (message.space, message.number)
            if self._values.setdefault(name, message.value) != message.value:
                raise Violation(
                    "one value per instance", f"r{replica} speaks of another value for {_format_instance(name)}"
                )
        if isinstance(message, Commit):
            self._decided(replica, message, epoch)

    def _decided(self, replica: ReplicaId, message: Commit, epoch: int) -> None:
        name = (message.space, message.number)
        decision = (message.noop, message.dependencies)
        known = self._decisions.setdefault(name, decision)
        if known != decision:
            raise Violation(
                "one decision per instance", f"r{replica} has {decision} for {_format_instance(name)}, not {known}"
            )
        touches = self._touches.setdefault(epoch, {})
        ranks = self._ranks.get(epoch) or {rank + 1: rank for rank in range(len(message.dependencies))}
        if message.noop or name in touches or name not in self._values:
            return
        content = decode_value(self._values[name])
        assert isinstance(content, Batch), "the value of an instance is a batch"
        touch = access_set_of(content.commands)
        for other, other_touch in touches.items():
            seen = self._covers(name, other, ranks) or self._covers(other, name, ranks)
            if not seen and touch.interferes(other_touch):
                raise Violation(
                    "interference is seen",
                    f"{_format_instance(name)} and {_format_instance(other)} interfere, and neither sees the other",
                )
        touches[name] = touch

    def _covers(self, name: InstanceId, other: InstanceId, ranks: dict[ReplicaId, int]) -> bool:
        return self._decisions[name][1][ranks[other[0]]] >= other[1]


def _format_instance(name: InstanceId) -> str:
    return f"{name[0]}.{name[1]}"
