"""What the sessions ask of the replica that they are attached to."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence, Sized
from typing import Any, Protocol

from replica.consensus.interface import Reject
from replica.kv import operations as kv
from replica.kv.objects import Part
from replica.kv.plain_puts import PlainPuts
from replica.kv.steps import Steps
from replica.node.peers.features import FeatureGate
from replica.node.response_budget import ResponseBudget
from replica.node.slices import Slicer
from replica.wire import typed as wire

__all__ = ["Backend"]


class Applied(Protocol):
    """A state, as far as reads need it."""

    @property
    def leases(self) -> Sized:
        """Those that stand."""

    def query_steps(self, operations: Sequence[kv.ReadOperation]) -> Steps[list[kv.AnyResult]]:
        """Answer reads. Raises `CorruptState`."""


class Backend(Protocol):
    """What the sessions ask of the replica. Their commands and reads go straight to its loop."""

    @property
    def machine(self) -> Applied:
        """What the replica has applied."""

    @property
    def features(self) -> FeatureGate:
        """Decides what the cluster's feature level allows."""

    @property
    def slicer(self) -> Slicer:
        """Runs long reads."""

    @property
    def responses(self) -> ResponseBudget:
        """The memory that their responses share."""

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Run ``work`` beside the loop; if it fails, the replica fails."""

    def fail(self, error: BaseException) -> None:
        """The replica cannot go on."""

    def foresee(self, payload: bytes, acknowledged: int, operations: list[kv.ClientOperation] | PlainPuts) -> None:
        """Told of a payload that is about to be proposed, and of what it was parsed into."""

    def propose_detached(
        self, operations: bytes, count: int, done: Callable[[bytes | Reject], None], *, system: bool = False
    ) -> None:
        """Queue operations outside any session; ``done`` gets their results or the refusal."""

    def propose_part(self, part: Part, done: Callable[[bytes | Reject], None]) -> None:
        """The same for operations that were cut out of a run."""

    @property
    def names_sessions(self) -> bool:
        """May the replica name sessions, where replicas do?"""

    @property
    def newest_session(self) -> int:
        """The highest session id seen, where replicas name sessions."""

    def former(self, session: int) -> str:
        """Why the session is of a store from which this one was restored or recovered, in words; empty when not."""

    def with_time_left(self, results: list[kv.AnyResult]) -> list[kv.AnyResult]:
        """Add to what is told of leases how much of their time is left."""

    def leader(self, hint: int | None = None) -> tuple[int, str]:
        """The leader (or the replica hinted at) and its client address; 0 and empty while there is none."""

    def describe(self) -> wire.ServerFrame.Welcome:
        """The welcome, but for the session."""

    def unavailable(self) -> str:
        """Why nobody is served at present; empty when they are."""

    def refusal(self, *, removing: bool = False) -> tuple[wire.Code, str] | None:
        """Why nothing may be proposed at present (storage nearly full, shutting down), or None.

        ``removing``: why not even what frees space may be.
        """
