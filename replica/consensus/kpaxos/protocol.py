"""Commands led to the group of their key."""

from __future__ import annotations

from zlib import crc32

from replica.consensus.interface import Command, Context
from replica.consensus.logs import PartitionedLogs
from replica.consensus.quorums import Majority

from .options import KPaxosOptions, group_count


class KPaxos(PartitionedLogs):
    """One replica; the package's docstring tells the theory."""

    def __init__(self, context: Context, options: KPaxosOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        replicas = context.configuration.replicas
        count = group_count(context.configuration, options)
        names = [f"group {group}" for group in range(count)]
        homes = [(replicas[group % len(replicas)],) for group in range(count)]
        super().__init__(context, options, names, homes, [Majority(replicas)] * count, bugs=bugs)

    def _route(self, key: bytes, command: Command) -> None:
        turn = command.session % 2 if "a key in two groups" in self._bugs else 0
        self._offer((crc32(key) + turn) % len(self._names), (command,))
