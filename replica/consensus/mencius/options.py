"""Options: those of each log's MultiPaxos."""

from __future__ import annotations

from replica.consensus.multipaxos import MultiPaxosOptions


class MenciusOptions(MultiPaxosOptions, frozen=True, kw_only=True):
    """Those of MultiPaxos, for each log."""

    commit_delay_s: float = 0.0
    """What was decided is announced at once: everybody waits for it."""
