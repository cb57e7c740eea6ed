"""CASPaxos's options (timeouts and limits) and their validation."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import Configuration
from replica.consensus.option_checks import require_chunk_size, require_durations, require_positive
from replica.consensus.options import COMMAND_BYTES_MAX


class CasPaxosOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Timeouts and limits of CASPaxos. The defaults suit one machine or a LAN; raise the timeouts on a WAN."""

    repeat_s: float = 0.2
    """Retransmission interval for unanswered requests."""
    pause_s: float = 0.002
    """Base of the backoff. A preempted proposer waits up to twice this, or twice the duration of its attempt if that is
    longer; the limit doubles with each further attempt.
    """
    queue_max: int = 16384
    """Maximum number of operations in flight at a replica; more are rejected without effect."""
    chunk_bytes_max: int = 1 << 20
    """Approximate maximum bytes of records in one message. A single record is never split."""


def validate(_configuration: Configuration, options: CasPaxosOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    require_durations(options, "repeat_s", "pause_s")
    require_positive(options, "queue_max")
    require_chunk_size(options.chunk_bytes_max, COMMAND_BYTES_MAX)
