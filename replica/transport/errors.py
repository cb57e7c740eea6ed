"""Exceptions of the peer transport."""

from __future__ import annotations


class TransportError(Exception):
    """Base class of the peer transport's errors."""


class AddressUnavailable(TransportError):
    """The address cannot be listened on. Nothing was started; free the port or configure another address."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"cannot listen on {address}: {reason}")
        self.address = address


class MessageTooLarge(TransportError, ValueError):
    """A message exceeds ``MESSAGE_BYTES_MAX`` and was not sent. The protocol must split it."""

    def __init__(self, size_bytes: int, bytes_max: int) -> None:
        super().__init__(f"a message of {size_bytes} bytes exceeds the limit of {bytes_max}: it was not sent")
        self.size_bytes = size_bytes


class SnapshotError(TransportError):
    """A snapshot could not be fetched. The sink's content is incomplete and must be discarded."""


class SnapshotRefused(SnapshotError):
    """The peer declined the request. If ``busy``, a later retry may succeed."""

    def __init__(self, peer: int, message: str, *, busy: bool = False) -> None:
        super().__init__(f"replica {peer} refuses to send a snapshot: {message}")
        self.peer = peer
        self.busy = busy


class SnapshotInterrupted(SnapshotError):
    """The peer was unreachable, stalled, or sent invalid data. Another peer may succeed."""

    def __init__(self, peer: int, reason: str) -> None:
        super().__init__(f"the snapshot from replica {peer} did not arrive: {reason}")
        self.peer = peer


class Unanswered(TransportError):
    """A state-comparison request to a peer failed; the message says why."""
