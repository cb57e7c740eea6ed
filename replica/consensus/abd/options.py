"""ABD's options, their validation and the quorum system that they define."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, Options
from replica.consensus.membership import refit
from replica.consensus.option_checks import options_of, require_chunk_size, require_positive
from replica.consensus.options import COMMAND_BYTES_MAX
from replica.consensus.quorums import Flexible, Majority, Quorums


class AbdOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Quorum sizes, timeouts and limits of ABD."""

    q1: int = 0
    """Size of a query quorum. 0: the smallest that intersects every store quorum, or a majority."""
    q2: int = 0
    """Size of a store quorum. 0: the smallest that intersects every query quorum, or a majority."""
    repeat_s: float = 0.2
    """Retransmission interval for unanswered requests."""
    repeat_max: int = 512
    """Maximum number of requests retransmitted at once."""
    queue_max: int = 16384
    """Maximum number of operations in flight at a replica; more are rejected without effect."""
    queue_bytes_max: int = 64 << 20
    """Maximum bytes of commands in flight at a replica."""
    chunk_bytes_max: int = 1 << 20
    """Approximate maximum bytes of records in one message. A single record is never split."""
    handover: int = 0
    """Set to 1 by the first reconfiguration. Releases without state handover reject this option, and so refuse to serve
    in the new epoch.
    """


def quorums_of(configuration: Configuration, options: AbdOptions) -> Quorums:
    """Return the quorum system over the members. Raises `ConfigurationError`."""
    replicas = configuration.replicas
    if not options.q1 and not options.q2:
        return Majority(replicas)
    n = len(replicas)
    for name, size in (("q1", options.q1), ("q2", options.q2)):
        if not 0 <= size <= n:
            raise ConfigurationError(f"protocol.options.{name}: {size} is not from 0 to {n}, the number of members")
    q2 = options.q2 or n + 1 - options.q1
    q1 = options.q1 or n + 1 - q2
    try:
        return Flexible(replicas, q1=q1, q2=q2)
    except ConfigurationError as error:
        raise ConfigurationError(f"protocol.options.{error}") from None


def parse_quorums(configuration: Configuration) -> Quorums:
    """Return the quorum system that a configuration's own options define. Raises `ConfigurationError`."""
    return quorums_of(configuration, options_of(configuration, AbdOptions))


def refit_options(before: Configuration, after: Configuration, chosen: frozenset[str]) -> Options:
    """Return the options for new members: resize explicit quorums so that they intersect, and set ``handover``."""
    return {**refit(before, after, chosen), "handover": 1}


def validate(configuration: Configuration, options: AbdOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    if not options.repeat_s > 0:
        raise ConfigurationError(f"protocol.options.repeat_s: {options.repeat_s} is not a positive number of seconds")
    require_positive(options, "repeat_max", "queue_max", "queue_bytes_max")
    if options.handover not in {0, 1}:
        raise ConfigurationError(f"protocol.options.handover: {options.handover} is neither 0 nor 1; leave it out")
    require_chunk_size(options.chunk_bytes_max, COMMAND_BYTES_MAX)
    quorums_of(configuration, options)
