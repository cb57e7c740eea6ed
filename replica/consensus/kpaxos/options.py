"""KPaxos options and their validation."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.multipaxos.options import validate as validate_multipaxos

GROUPS_MAX: Final = 1024


class KPaxosOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """KPaxos options: those of MultiPaxos, applied to every group, plus the number of groups."""

    commit_delay_s: float = 0.0
    """Delay before a commit is announced. None by default, because clients of other replicas wait for it."""
    groups: int = 0
    """Number of groups into which the keys are partitioned. 0 means one per member."""


def group_count(configuration: Configuration, options: KPaxosOptions) -> int:
    """Return the number of groups."""
    return options.groups or len(configuration.members)


def validate(configuration: Configuration, options: KPaxosOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    validate_multipaxos(configuration, options)
    if not 0 <= options.groups <= GROUPS_MAX:
        raise ConfigurationError(f"protocol.options.groups: {options.groups} is not from 0 to {GROUPS_MAX}")
