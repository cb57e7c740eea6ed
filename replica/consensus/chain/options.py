"""Chain replication's options and their validation. The MultiPaxos options apply to the head and the master."""

from __future__ import annotations

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.multipaxos.options import validate as validate_multipaxos
from replica.consensus.option_checks import require_positive


class ChainOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """The options of MultiPaxos, plus the chain's window and failure detection."""

    passing_max: int = 1024
    """Maximum number of positions in flight down the chain."""
    suspicion_s: float = 0.6
    """A member that is silent for this long is removed from the chain."""


def validate(configuration: Configuration, options: ChainOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    validate_multipaxos(configuration, options)
    require_positive(options, "passing_max")
    if options.suspicion_s < 2 * options.heartbeat_s:
        raise ConfigurationError(
            "protocol.options.suspicion_s: must be at least two heartbeats, or one lost heartbeat triggers it"
        )
