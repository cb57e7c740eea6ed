"""gRPC status codes, metadata, and the exception for a failed call."""

from __future__ import annotations

from enum import IntEnum
from typing import Any

Metadata = tuple[tuple[str, str | bytes], ...]
"""Pairs of a lower-case name and a value: bytes if the name ends in ``-bin``, otherwise ASCII text."""


class Status(IntEnum):
    """The gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


def status_of(code: Any) -> Status:
    """Convert a `Status`, an integer or grpcio's ``StatusCode`` to a `Status`. Raises `ValueError`."""
    value = getattr(code, "value", code)
    return Status(value[0] if isinstance(value, tuple) else value)


class RpcError(Exception):
    """A call ended with a status other than OK. Server handlers and receivers raise it to fail a call."""

    def __init__(self, status: Status, details: str = "", trailers: Metadata = ()) -> None:
        super().__init__(status, details, trailers)
        self.status = status
        self.trailers = trailers
        self._details = details

    def code(self) -> Status:
        """Return the status code."""
        return self.status

    def details(self) -> str:
        """Return the status message."""
        return self._details

    def trailing_metadata(self) -> Metadata:
        """Return the metadata that was sent with the status."""
        return self.trailers

    def __str__(self) -> str:
        name = self.status.name.lower().replace("_", " ")
        return f"{name}: {self._details}" if self._details else name
