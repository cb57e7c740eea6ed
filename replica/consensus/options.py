"""Options shared by leader-based log protocols, with their defaults and validation."""

from __future__ import annotations

from typing import Final

import msgspec

from .interface import ConfigurationError
from .option_checks import require_durations, require_positive

FRAME_BYTES_MAX: Final = 4 << 20
"""gRPC's default limit for a message, which every frame must stay below."""

COMMAND_BYTES_MAX: Final = 3 << 20
"""The largest command payload, chosen so that a slot with that one command fits in a frame."""

COMMAND_OVERHEAD_BYTES: Final = 40
"""Upper bound on a command's encoding overhead in a slot. It counts towards every byte limit."""


class LogOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of a leader-based log. Default durations suit one machine or a LAN; increase them for a WAN."""

    heartbeat_s: float = 0.05
    """Interval between the leader's heartbeats."""
    election_timeout_min_s: float = 0.4
    """Shortest time that a follower waits without leader contact before it starts a PreVote. A voter that has heard
    from a leader within this time rejects PreVotes.
    """
    election_timeout_max_s: float = 0.8
    """Upper bound of the randomized election timeout. A leader steps down after this long without contact with a
    quorum.
    """
    retransmit_s: float = 0.25
    """Time after which an unanswered message is sent again."""
    commit_delay_s: float = 0.005
    """Longest delay before a commit is announced, if no later message has piggybacked it."""
    batch_max: int = 4096
    """Maximum operations in one slot. A command is never split."""
    batch_bytes_max: int = 1 << 20
    """Maximum bytes in one slot. A larger command gets a slot of its own."""
    window_slots: int = 1024
    """Maximum number of proposed but undecided slots."""
    window_bytes_max: int = 64 << 20
    """Maximum bytes of proposed but undecided values."""
    queue_max: int = 16384
    """Maximum operations queued while the window is full. Further ones are rejected as overload."""
    queue_bytes_max: int = 64 << 20
    """Maximum bytes queued while the window is full."""
    reads_max: int = 16384
    """Maximum reads waiting for leadership confirmation."""
    chunk_bytes_max: int = 1 << 20
    """Approximate limit on the bytes of values in one message. A single value is never split."""
    tail_slots: int = 4096
    """Slots retained before a local snapshot, so that a slightly lagging replica can catch up from the log."""
    tail_bytes_max: int = 8 << 20
    """Maximum bytes retained before a snapshot. Only values delivered since start-up are counted."""


def validate_log_options(options: LogOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if a value is out of range."""
    require_durations(options, "heartbeat_s", "election_timeout_min_s", "election_timeout_max_s", "retransmit_s")
    if not 0 <= options.commit_delay_s <= 60:
        raise ConfigurationError("protocol.options.commit_delay_s: must be 0 to 60 seconds")
    if options.election_timeout_max_s <= options.election_timeout_min_s:
        raise ConfigurationError(
            "protocol.options.election_timeout_max_s: must exceed election_timeout_min_s, or candidates collide"
        )
    if options.election_timeout_min_s < 2 * options.heartbeat_s:
        raise ConfigurationError(
            "protocol.options.election_timeout_min_s: must be at least two heartbeats, or a single loss forces a vote"
        )
    require_positive(options, "batch_max", "batch_bytes_max", "window_slots", "window_bytes_max")
    require_positive(options, "queue_max", "queue_bytes_max")
    for name in ("tail_slots", "tail_bytes_max"):
        if getattr(options, name) < 0:
            raise ConfigurationError(f"protocol.options.{name}: must not be negative")
    require_positive(options, "reads_max")
    if options.batch_bytes_max > COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"protocol.options.batch_bytes_max: must be at most {COMMAND_BYTES_MAX}, or a slot exceeds a frame"
        )
    if not 1 <= options.chunk_bytes_max <= FRAME_BYTES_MAX - COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"protocol.options.chunk_bytes_max: must be 1 to {FRAME_BYTES_MAX - COMMAND_BYTES_MAX}, so that a chunk "
            "and a frame's overhead fit the limit"
        )
