"""Raft options and their validation."""

from __future__ import annotations

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.options import LogOptions, validate_log_options


class RaftOptions(LogOptions, frozen=True, kw_only=True):
    """Raft options: the common ones of a leader-based log, plus leader leases."""

    lease_s: float = 0.0
    """Duration of the lease that a follower grants by acknowledging a heartbeat, during which the leader may serve
    reads locally. 0 disables leases, so that safety does not depend on clocks.
    """
    lease_drift: float = 0.1
    """Maximum relative drift between two replicas' clocks. This is assumed, not measured: with worse clocks, lease
    reads may be stale.
    """


def validate(configuration: Configuration, options: RaftOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    validate_log_options(options)
    if not 0 <= options.lease_drift < 1:
        raise ConfigurationError("protocol.options.lease_drift: must be at least 0 and below 1")
    if options.lease_s and not 2 * options.heartbeat_s <= options.lease_s <= options.election_timeout_min_s:
        raise ConfigurationError(
            "protocol.options.lease_s: must be 0 (no leases), or from two heartbeats to election_timeout_min_s: a "
            "shorter lease ends before it is renewed, a longer one keeps followers from replacing a leader that is gone"
        )
