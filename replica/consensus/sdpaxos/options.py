"""SDPaxos options: those of MultiPaxos, applied to every log."""

from __future__ import annotations

from replica.consensus.multipaxos import MultiPaxosOptions


class SdPaxosOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """SDPaxos options: those of MultiPaxos, applied to every log."""

    commit_delay_s: float = 0.0
    """Delay before a commit is announced. None by default, because every replica waits for it."""
