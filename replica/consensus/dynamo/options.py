"""Options of Dynamo: how many replicas hold, confirm and are asked."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, Options
from replica.consensus.options import COMMAND_BYTES_MAX


class DynamoOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Replication, patience, bounds."""

    n: int = 0
    """Replicas that hold a key. 0: all members."""
    r: int = 1
    """Replicas that a read hears."""
    w: int = 1
    """Replicas that have a write on disk before it is acknowledged."""
    repeat_s: float = 0.2
    """What was not answered for so long is asked for again."""
    exchange_s: float = 0.5
    """Between two comparisons with another replica."""
    hints_max: int = 16384
    """Records of which it is remembered that a replica lacks them; the rest is found by comparing."""
    queue_max: int = 16384
    """Operations under way at a replica; more are refused, definitely."""
    queue_bytes_max: int = 64 << 20
    """Bytes of the commands that are under way at a replica."""
    chunk_bytes_max: int = 1 << 20
    """Records in one message are cut about here, except that one record always travels whole."""


SILENCE_INTERVALS: Final = 10
"""A replica that was silent for so many times ``repeat_s`` is taken for away."""


def parse_options(configuration: Configuration) -> DynamoOptions:
    """The options of any configuration. Raises `ConfigurationError`."""
    try:
        options = msgspec.convert(configuration.options, DynamoOptions)
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"protocol.options: {error}") from None
    validate(configuration, options)
    return options


def refit_options(_before: Configuration, after: Configuration, chosen: frozenset[str]) -> Options:
    """The options for other members: no more replicas can hold and answer than there are."""
    most = len(after.members)
    return {
        name: min(int(value), most) if name in {"n", "r", "w"} - chosen else value
        for name, value in after.options.items()
    }


def validate(configuration: Configuration, options: DynamoOptions) -> None:
    """Raises `ConfigurationError` naming the option."""
    members = len(configuration.members)
    if not 0 <= options.n <= members:
        raise ConfigurationError(f"protocol.options.n: {options.n} is not from 0 to {members}, the number of members")
    n = options.n or members
    for name in ("r", "w"):
        if not 1 <= getattr(options, name) <= n:
            raise ConfigurationError(
                f"protocol.options.{name}: {getattr(options, name)} is not from 1 to {n}, the replicas that hold a key"
            )
    for name in ("repeat_s", "exchange_s"):
        if not 0 < getattr(options, name) < 3600:
            raise ConfigurationError(f"protocol.options.{name}: must be above 0 and below 3600 seconds")
    for name in ("hints_max", "queue_max", "queue_bytes_max"):
        if getattr(options, name) < 1:
            raise ConfigurationError(f"protocol.options.{name}: must be at least 1")
    if not 1 <= options.chunk_bytes_max <= COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"protocol.options.chunk_bytes_max: must be 1 to {COMMAND_BYTES_MAX}, or a message exceeds a frame"
        )
