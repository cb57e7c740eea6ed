"""Options of CASPaxos: patience and bounds."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError
from replica.consensus.options import COMMAND_BYTES_MAX


class CasPaxosOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Durations are for processes on one machine or a local network; stretch them on a wide one."""

    repeat_s: float = 0.2
    """What was not answered for so long is asked again."""
    pause_s: float = 0.002
    """Who was outbid waits up to twice so long, or twice as long as the try took if that is more; and after each
    further try up to twice as long again."""
    queue_max: int = 16384
    """Operations under way at a replica; more are refused, definitely."""
    chunk_bytes_max: int = 1 << 20
    """Records in one message are cut about here, except that one record always travels whole."""


def validate(_configuration: Configuration, options: CasPaxosOptions) -> None:
    """Raises `ConfigurationError` naming the option."""
    for name in ("repeat_s", "pause_s"):
        if not 0 < getattr(options, name) < 3600:
            raise ConfigurationError(f"protocol.options.{name}: must be above 0 and below 3600 seconds")
    if options.queue_max < 1:
        raise ConfigurationError("protocol.options.queue_max: must be at least 1")
    if not 1 <= options.chunk_bytes_max <= COMMAND_BYTES_MAX:
        raise ConfigurationError(
            f"protocol.options.chunk_bytes_max: must be 1 to {COMMAND_BYTES_MAX}, or a message exceeds a frame"
        )
