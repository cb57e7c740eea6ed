"""Routes every message and decision to the invariant checker of its epoch's protocol, across protocol switches."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet

from replica.consensus.interface import Command, Configuration, ProtocolSpec, ReplicaId, Send
from replica.simulation.invariants.base import InvariantChecker, Ledger, ProtocolView, bind
from replica.simulation.invariants.registry import create_default_checker


class EpochCheckers(InvariantChecker):
    """The invariant checkers of a run with a total order.

    The protocol under test has one checker for all of its epochs. Each epoch of another protocol gets a new one.
    """

    def __init__(self, name: str, checker: InvariantChecker, find_protocol: Callable[[str], ProtocolSpec]) -> None:
        """``checker`` belongs to the protocol under test, ``name``."""
        self._name = name
        self._tested = checker
        self._find_protocol = find_protocol
        self._by_epoch: dict[int, InvariantChecker] = {}
        self.checks = checker.checks

    def _checker_of(self, configuration: Configuration) -> InvariantChecker:
        if configuration.protocol == self._name:
            return self._tested
        return self._by_epoch.get(configuration.epoch) or self._create(configuration)

    def _create(self, configuration: Configuration) -> InvariantChecker:
        spec = self._find_protocol(configuration.protocol)
        return bind(create_default_checker(spec), spec)

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        return self._checker_of(configuration).suffices(configuration, replicas)

    def entered(self, configuration: Configuration) -> None:
        checker = self._by_epoch[configuration.epoch] = self._checker_of(configuration)
        checker.entered(configuration)

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        self._by_epoch[epoch].sent(replica, send, epoch)

    def unheard(self, replica: ReplicaId, send: Send) -> None:
        if len(set(map(id, self._by_epoch.values()))) == 1:  # otherwise the message may be another protocol's
            self._tested.unheard(replica, send)

    def wiped(self, replica: ReplicaId) -> None:
        for checker in self._by_epoch.values():
            checker.wiped(replica)

    def inspect_leases(self, views: Mapping[ReplicaId, ProtocolView]) -> None:
        self._tested.inspect_leases(views)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        self._by_epoch[configuration.epoch].decided(position, commands, configuration, ledgers)
