"""How a replica divides the memory limit of its container, where its configuration does not say.

Only buffers are made smaller. Whether a write is applied must not depend on the machine that applies it.
"""

from __future__ import annotations

from typing import Final

from replica.system import cgroups

from .fields import Limits

RESERVED_BYTES: Final = 192 << 20
"""For the interpreter, the changes since the last checkpoint, and the child process of a scan."""

SHARES: Final = {"response_memory_bytes_max": 5 / 8, "watch_bytes_max": 1 / 4, "unsynced_bytes_max": 1 / 8}
"""Of the rest. With these, a limit of 2 GiB lowers no default."""

SHARE_BYTES_MIN: Final = 16 << 20
"""Enough for the largest value, and for the pages of several native reads."""


TIGHT_BYTES: Final = 512 << 20
"""Below this limit a replica gives up some throughput to need less memory for writes."""

TIGHT_WAL_BYTES: Final = 8 << 20
"""The size of a new WAL under such a limit. A replica holds up to three times its size in memory."""


def is_tight() -> bool:
    """Return True if this process's cgroup has a limit below `TIGHT_BYTES`."""
    limit = cgroups.memory_limit()
    return limit is not None and limit.bytes_max < TIGHT_BYTES


def lowered_limits() -> dict[str, int]:
    """Return the fields of `Limits` whose defaults do not fit in this process's cgroup, with values that do."""
    limit = cgroups.memory_limit()
    if limit is None:
        return {}
    rest = limit.bytes_max - RESERVED_BYTES
    fitting = {name: max(SHARE_BYTES_MIN, int(rest * share)) for name, share in SHARES.items()}
    return {name: value for name, value in fitting.items() if value < getattr(Limits(), name)}


def lowered_by(limits: Limits) -> int:
    """Return the cgroup's limit if it is what has lowered ``response_memory_bytes_max``; else 0."""
    limit = cgroups.memory_limit()
    if limit is None or lowered_limits().get("response_memory_bytes_max") != limits.response_memory_bytes_max:
        return 0
    return limit.bytes_max
