"""What the sessions ask of the replica that they are attached to."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from replica.consensus.interface import Command, Reject
from replica.kv import operations as kv
from replica.kv.objects import Part
from replica.wire import typed as wire

from .attachment import PendingRead

__all__ = ["Engine"]


class Engine(Protocol):
    """What the sessions ask of the loop."""

    def propose(self, *commands: Command) -> None:
        """Queue commands for the next turn."""

    def foresee(self, payload: bytes, acknowledged: int, operations: list[kv.ClientOperation]) -> None:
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

    def request_read(self, read: PendingRead) -> None:
        """Queue a linearizable read for the next turn."""

    def read_now(self, operations: bytes, count: int) -> bytes:
        """Results of read-only operations on what this replica has applied. Raises `MalformedOperation`."""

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

    def offers(self, read: str) -> bool:
        """Does the protocol offer that way to read?"""

    @property
    def default_read(self) -> str:
        """How a read that only asks to be linearizable is served."""
