"""Invariant checker for protocols that place each key in one region's log (VPaxos, WanKeeper)."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from replica.consensus.interface import Command, Configuration, ReplicaId
from replica.consensus.placement.options import quorums_by_log
from replica.consensus.quorums import Quorums
from replica.consensus.vpaxos import PROTOCOL
from replica.simulation.invariants.base import Ledger, check_durable, known_options
from replica.simulation.invariants.coverage import coverage_of
from replica.simulation.invariants.multi_log import MultiLogChecker


class PlacementChecker(MultiLogChecker):
    """Checks each log as MultiPaxos, with that log's own phase-2 quorums for durability."""

    def __init__(self) -> None:
        super().__init__()
        self._quorums: dict[int, list[Quorums]] = {}

    def _quorums_of(self, configuration: Configuration) -> list[Quorums]:
        if configuration.epoch not in self._quorums:
            options = known_options(PROTOCOL, configuration)
            self._quorums[configuration.epoch] = quorums_by_log(configuration, options)
        return self._quorums[configuration.epoch]

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        if not coverage_of(self).knows_quorums:
            return super().suffices(configuration, replicas)
        return all(each.phase1(replicas) and each.phase2(replicas) for each in self._quorums_of(configuration))

    def decided_in(
        self,
        name: str,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        def quorums_of(configuration: Configuration) -> Quorums:
            return self._quorums_of(configuration)[int(name.removeprefix("log "))]

        check_durable(self, position, commands, configuration, ledgers, quorums_of=quorums_of)
