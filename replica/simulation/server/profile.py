"""What a simulated host is like, how it may end, and the protocols that it can run."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from replica.consensus.codec import Codec
from replica.consensus.interface import (
    ProtocolSpec,
)

HOST_GROUP: Final = 0
"""The number of a group that belongs to the host itself rather than to the coordinator."""


class HostProfile(msgspec.Struct, frozen=True, kw_only=True):
    """How a host behaves; drawn for each host of a run. Times in seconds."""

    sync_mode: Literal["inline", "thread"] = "inline"
    sync_s: float = 0.0004
    sync_jitter_s: float = 0.0001
    sync_tail: float = 0.0
    sync_tail_s: float = 0.0
    sync_max_s: float = 1.0
    """No sync takes longer, whatever befalls the disk: beyond that it would be a failed one."""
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


class InjectedCrash(Exception):
    """Raised at a boundary to unwind a process that dies there."""


class PendingCrash(msgspec.Struct):
    """A crash waiting for its boundary: the ``countdown``-th one of that name ("" is any)."""

    point: str
    countdown: int
    power: bool
    down_s: float


class ProtocolCatalog:
    """Finds specifications by name and keeps one codec for each."""

    def __init__(self, specs: dict[str, ProtocolSpec]) -> None:
        self._specs = specs
        self._codecs: dict[str, Codec] = {}

    def find(self, name: str) -> ProtocolSpec:
        """Raises `KeyError`."""
        return self._specs[name]

    def codec(self, spec: ProtocolSpec) -> Codec:
        """The codec of a specification."""
        codec = self._codecs.get(spec.name)
        if codec is None:
            codec = self._codecs[spec.name] = Codec(spec)
        return codec
