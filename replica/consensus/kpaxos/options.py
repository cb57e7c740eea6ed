"""Options: those of each group's MultiPaxos, and how many groups there are."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.multipaxos import MultiPaxosOptions
from replica.consensus.multipaxos.options import validate as validate_multipaxos

GROUPS_MAX: Final = 1024


class KPaxosOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """MultiPaxos for each of several groups of keys."""

    commit_delay_s: float = 0.0
    """What was decided is announced at once: clients of the other replicas wait for it."""
    groups: int = 0
    """Into how many groups the keys are dealt. 0: one for each member."""


def group_count(configuration: Configuration, options: KPaxosOptions) -> int:
    """How many groups there are."""
    return options.groups or len(configuration.members)


def validate(configuration: Configuration, options: KPaxosOptions) -> None:
    """Raises `ConfigurationError` naming the option."""
    validate_multipaxos(configuration, options)
    if not 0 <= options.groups <= GROUPS_MAX:
        raise ConfigurationError(f"protocol.options.groups: {options.groups} is not from 0 to {GROUPS_MAX}")
