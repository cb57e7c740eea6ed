"""What a loop stands on: the parts of the transport and of a group writer that it uses."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from replica.consensus.interface import Send, Write

__all__ = ["Network", "Writer"]


class Network(Protocol):
    """The part of the transport that the loop uses."""

    def send(self, sends: Sequence[Send], /) -> None:
        """Have a turn's messages leave: they are in the sockets before the next callback of the event loop begins."""


class Writer(Protocol):
    """The part of a group writer that the loop uses (`replica.storage.log.writer.GroupWriter` is one)."""

    @property
    def mode(self) -> str:
        """``inline`` when `submit` blocks until the group is durable."""

    @property
    def in_flight(self) -> int:
        """Groups that were submitted and not yet reported."""

    def submit(self, group: int, writes: Sequence[Write], notify: Callable[[], None] | None = None, /) -> int:
        """Commit; the group when that is done on return, 0 when it will be reported. ``notify`` when it is durable."""
