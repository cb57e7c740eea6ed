"""Configuration types of a simulated host: timing profile, pending crash, and the protocols that it can run."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from replica.consensus.codec import Codec
from replica.consensus.interface import ProtocolSpec
from replica.driver.scheduler import DEFERRAL_S, EAGER_APPLY_OPERATIONS
from replica.kv.steps import STEP_RECORDS

HOST_GROUP: Final = 0
"""The group number of writes that the host makes itself, not through the protocol driver."""


_PLAN_FILE_KEYS: Final = {
    "iteration_s": "turn_s",
    "iteration_tail": "turn_tail",
    "iteration_tail_s": "turn_tail_s",
    "handshake_s": "greeting_s",
}


class HostProfile(msgspec.Struct, frozen=True, kw_only=True, rename=_PLAN_FILE_KEYS):
    """A host's timing and I/O behaviour, drawn per host. Times are in seconds."""

    sync_mode: Literal["inline", "thread"] = "inline"
    sync_s: float = 0.0004
    sync_jitter_s: float = 0.0001
    sync_tail: float = 0.0
    sync_tail_s: float = 0.0
    sync_max_s: float = 1.0
    """Upper bound on a sync, even on a slowed disk. A longer one would count as failed."""
    iteration_s: float = 0.0001
    iteration_tail: float = 0.0
    iteration_tail_s: float = 0.0
    apply_first: bool = True
    frames: bool = True
    snapshot_every: int = 200
    snapshot_s: float = 0.005
    state_commit_every: int = 20
    boot_s: float = 0.01
    adversarial: bool = False
    handshake_s: float = 0.05
    fetch_timeout_s: float = 0.5
    check_every: int = 4
    slice_cost: int = 512
    """The budget of a slice of applying or reading, in records."""
    step_records: int = STEP_RECORDS
    deferral_s: float = DEFERRAL_S
    eager_apply_operations: int = EAGER_APPLY_OPERATIONS
    events_max: int = 256
    """This and the next three are the `replica.driver.scheduler.SchedulerLimits`."""
    operations_max: int = 4096
    backlog_bytes_max: int = 64 << 20
    unsynced_bytes_max: int = 256 << 10
    """Small like the simulated values, so that a stalled disk reaches it."""
    pace_s: float = 0.0
    """The interval between two frames to a non-quorum follower; 0 turns pacing off."""


class InjectedCrash(Exception):
    """Raised at a crash point to unwind the process that dies there."""


class PendingCrash(msgspec.Struct):
    """A crash that fires the ``countdown``-th time that ``point`` is reached ("" matches any crash point)."""

    point: str
    countdown: int
    power: bool
    down_s: float


class ProtocolCatalog:
    """Looks up protocol specifications by name and caches their codecs."""

    def __init__(self, specs: dict[str, ProtocolSpec]) -> None:
        self._specs = specs
        self._codecs: dict[int, Codec] = {}

    def find(self, name: str) -> ProtocolSpec:
        """Return the named specification. Raises `KeyError`."""
        return self._specs[name]

    def codec(self, spec: ProtocolSpec) -> Codec:
        """Return the codec for a specification."""
        codec = self._codecs.get(id(spec))
        if codec is None:
            codec = self._codecs[id(spec)] = Codec(spec)
        return codec
