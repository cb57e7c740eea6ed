"""The `KPaxos` protocol class: routes each command to the group of its key's hash."""

from __future__ import annotations

from zlib import crc32

from replica.consensus.interface import Command, Context
from replica.consensus.logs import PartitionedLogs
from replica.consensus.planting import plant
from replica.consensus.quorums import Majority

from .options import KPaxosOptions, group_count


class KPaxos(PartitionedLogs):
    """One KPaxos replica. See the package docstring for the algorithm."""

    def __init__(self, context: Context, options: KPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """`bugs` is for tests (see `planted`)."""
        replicas = context.configuration.replicas
        count = group_count(context.configuration, options)
        names = [f"group {group}" for group in range(count)]
        homes = [(replicas[group % len(replicas)],) for group in range(count)]
        super().__init__(context, options, names, homes, [Majority(replicas)] * count, bugs=bugs)
        plant(self, bugs, __package__)

    def _route(self, key: bytes, command: Command) -> None:
        self._offer(crc32(key) % len(self._names), (command,))
