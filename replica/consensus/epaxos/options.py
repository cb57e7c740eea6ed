"""EPaxos's options, their validation and the quorums that they define."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.option_checks import require_chunk_size, require_durations, require_positive
from replica.consensus.options import COMMAND_BYTES_MAX, FRAME_BYTES_MAX
from replica.consensus.quorums import Egalitarian


class EPaxosOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options of EPaxos. The default timeouts suit one machine or a LAN; raise them on a WAN."""

    f: int = -1
    """Number of failures tolerated. -1: the maximum, ``(n - 1) // 2``."""
    e: int = -1
    """Number of failures with which an uncontended command still takes the fast path. -1: the maximum."""
    fast_path: bool = True
    """False forces every command onto the slow path, to measure what the fast path gains."""
    batch_max: int = 4096
    """Maximum operations in one instance. A batch interferes as the union of its commands. A command is never
    split.
    """
    batch_bytes_max: int = 1 << 20
    """Maximum bytes in one instance. A larger command gets an instance of its own."""
    window_instances: int = 128
    """Maximum unexecuted instances that a replica leads. A dependency chain is at most n times as long, and ends when
    every replica's window is full.
    """
    queue_max: int = 16384
    """Maximum operations waiting for the window; more are rejected as overload."""
    queue_bytes_max: int = 64 << 20
    """Maximum bytes waiting for the window."""
    retransmit_s: float = 0.25
    """Retransmission interval, and the longest wait for a fast quorum."""
    recovery_s: float = 0.5
    """Time after which other replicas recover an undecided instance, each a little later than the one before."""
    progress_s: float = 0.05
    """Interval at which a replica checks for overdue work and reports any progress."""
    chunk_bytes_max: int = 1 << 20
    """Approximate maximum bytes of values in one message. A single value is never split."""
    tail_instances: int = 4096
    """Instances of each space retained before a snapshot, for slightly lagging replicas. More are kept while a replica
    that a snapshot would not help lacks them.
    """
    tail_bytes_max: int = 64 << 20
    """Maximum bytes of values of each space retained before a snapshot, counting those executed since the start."""

    @property
    def tail_slots(self) -> int:
        """`tail_instances`, under the name that the shared retention code uses."""
        return self.tail_instances


def quorums_of(configuration: Configuration, options: EPaxosOptions) -> Egalitarian:
    """Return the quorums over the members. Raises `ConfigurationError`."""
    n = len(configuration.members)
    f = options.f if options.f >= 0 else (n - 1) // 2
    e = options.e if options.e >= 0 else min(f, (n + 1 - f) // 2)
    try:
        return Egalitarian(configuration.replicas, e=e, f=f)
    except ConfigurationError as error:
        raise ConfigurationError(f"protocol.options.{error}") from None


def validate(configuration: Configuration, options: EPaxosOptions) -> None:
    """Raise `ConfigurationError`, naming the option, if the configuration is invalid."""
    for name in ("f", "e"):
        if getattr(options, name) < -1:
            raise ConfigurationError(f"protocol.options.{name}: must be 0 or more, or -1 for as many as possible")
    require_durations(options, "retransmit_s", "recovery_s", "progress_s")
    require_positive(
        options, "batch_max", "batch_bytes_max", "window_instances", "queue_max", "queue_bytes_max", "tail_instances"
    )
    if options.tail_bytes_max < 0:
        raise ConfigurationError("protocol.options.tail_bytes_max: must not be negative")
    if options.batch_bytes_max > COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"protocol.options.batch_bytes_max: must be at most {COMMAND_BYTES_MAX}, or an instance exceeds a frame"
        )
    require_chunk_size(options.chunk_bytes_max, FRAME_BYTES_MAX - COMMAND_BYTES_MAX)
    quorums_of(configuration, options)
