"""Raft options and their validation."""

from __future__ import annotations

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.options import LogOptions, validate_log_options


class RaftOptions(LogOptions, frozen=True, kw_only=True):
    """Raft options: the common ones of a leader-based log, plus leader leases and the election's extensions."""

    lease_s: float = 0.0
    """Duration of the lease that a follower grants by acknowledging a heartbeat, during which the leader may serve
    reads locally. 0 disables leases, so that safety does not depend on clocks.
    """
    lease_drift: float = 0.1
    """Maximum relative drift between two replicas' clocks. This is assumed, not measured: with worse clocks, lease
    reads may be stale.
    """
    pre_vote: bool = True
    """Ask whether a majority would vote before raising the term (PreVote). Switch it off only for a study: a replica
    that returns from a partition then deposes the leader.
    """
    check_quorum: bool = True
    """A leader steps down when it loses contact with a majority (CheckQuorum). Switch it off only for a study: a leader
    that can send but not receive then blocks the cluster.
    """


def describe_weaknesses(options: RaftOptions) -> list[str]:
    """Return a warning for each option that weakens availability."""
    warnings = []
    if not options.pre_vote:
        warnings.append("pre_vote = false: a replica that cannot reach the leader may depose it again and again")
    if not options.check_quorum:
        warnings.append("check_quorum = false: a leader that has lost its quorum may keep the cluster from serving")
    return warnings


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
