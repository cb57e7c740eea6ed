"""PigPaxos options and their validation."""

from __future__ import annotations

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.multipaxos.options import validate as validate_multipaxos


class PigPaxosOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """PigPaxos options: those of MultiPaxos, plus the relay groups."""

    relay_groups: int = 0
    """Number of relay groups. 0 means one per region, or two if there is only one region."""
    relay_timeout_s: float = 0.02
    """How long a relay waits for its group before it reports the votes that it has."""


def validate(configuration: Configuration, options: PigPaxosOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    validate_multipaxos(configuration, options)
    most = max(1, len(configuration.members) - 1)
    if not 0 <= options.relay_groups <= most:
        raise ConfigurationError(
            f"protocol.options.relay_groups: {options.relay_groups} is not from 0 to {most}, the number of followers"
        )
    if not 0 < options.relay_timeout_s < options.retransmit_s:
        raise ConfigurationError(
            "protocol.options.relay_timeout_s: must be above 0 and below retransmit_s, or the leader repeats what "
            "relays are still collecting"
        )
