"""Dynamo's options (N, R, W, timeouts and limits) and their validation."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, Options
from replica.consensus.option_checks import require_chunk_size, require_durations, require_positive
from replica.consensus.options import COMMAND_BYTES_MAX


class DynamoOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Replication factor, quorum sizes, timeouts and limits of Dynamo."""

    n: int = 0
    """Number of replicas that store a key. 0: all members."""
    r: int = 1
    """Number of replicas that must answer a read."""
    w: int = 1
    """Number of replicas that must have a write on disk before it is acknowledged."""
    repeat_s: float = 0.2
    """Retransmission interval for unanswered requests."""
    exchange_s: float = 0.5
    """Interval between anti-entropy comparisons."""
    hints_max: int = 16384
    """Maximum number of hints kept for handoff; anti-entropy repairs the rest."""
    queue_max: int = 16384
    """Maximum number of operations in flight at a replica; more are rejected without effect."""
    queue_bytes_max: int = 64 << 20
    """Maximum bytes of commands in flight at a replica."""
    chunk_bytes_max: int = 1 << 20
    """Approximate maximum bytes of records in one message. A single record is never split."""

    def stores_everywhere(self, configuration: Configuration) -> bool:
        """Return True if every member stores every key."""
        return self.n in {0, len(configuration.members)}


SILENCE_INTERVALS: Final = 10
"""A replica that is silent for this many times ``repeat_s`` counts as unreachable."""


def refit_options(_before: Configuration, after: Configuration, chosen: frozenset[str]) -> Options:
    """Return the options for new members, with ``n``, ``r`` and ``w`` capped at their number."""
    most = len(after.members)
    return {
        name: min(int(value), most) if name in {"n", "r", "w"} - chosen else value
        for name, value in after.options.items()
    }


def validate(configuration: Configuration, options: DynamoOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    members = len(configuration.members)
    if not 0 <= options.n <= members:
        raise ConfigurationError(f"protocol.options.n: {options.n} is not from 0 to {members}, the number of members")
    n = options.n or members
    for name in ("r", "w"):
        if not 1 <= getattr(options, name) <= n:
            raise ConfigurationError(
                f"protocol.options.{name}: {getattr(options, name)} is not from 1 to {n}, the replicas that hold a key"
            )
    require_durations(options, "repeat_s", "exchange_s")
    require_positive(options, "hints_max", "queue_max", "queue_bytes_max")
    require_chunk_size(options.chunk_bytes_max, COMMAND_BYTES_MAX)
