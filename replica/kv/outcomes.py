"""The outcome of applying a command: its results, encoded on demand for the reply to the client."""

from __future__ import annotations

import msgspec

from .arrays import array_header
from .operations import AnyOperation, AnyResult, Written
from .plain_puts import encode_written

_encode = msgspec.msgpack.Encoder().encode


class OpenedSession(msgspec.Struct, frozen=True, array_like=True):
    """A newly opened session, with its request's ``nonce`` and the session ``evicted`` for it (0: none)."""

    nonce: bytes
    session: int
    evicted: int = 0


class Outcome(msgspec.Struct, kw_only=True):
    """The ``count`` results of one command, for the sequence numbers from ``sequence`` on."""

    session: int
    sequence: int
    count: int
    opened: tuple[OpenedSession, ...] = ()
    closed: tuple[int, ...] = ()
    """Sessions that the command closed."""
    first_revision: int = 0
    """For a batch of only successful plain puts, the first of their consecutive revisions; otherwise 0."""
    answers: list[AnyResult] | None = None
    """The results of any other batch."""
    audited: list[tuple[bytes, AnyOperation, AnyResult]] | None = None
    """The denials, compactions and changes of access control, each with its principal, for the audit log."""

    def results(self) -> list[AnyResult]:
        """Return one result per operation."""
        if self.answers is not None:
            return self.answers
        return list(map(Written, range(self.first_revision, self.first_revision + self.count)))

    def encoded(self) -> bytes:
        """Return the results as a MessagePack array."""
        return encode_written(self.first_revision, self.count) if self.answers is None else _encode(self.answers)

    def split(self, bytes_max: int) -> list[tuple[int, int, bytes]]:
        """Split the results into parts of about ``bytes_max``: (first sequence, count, encoded results) each.

        A single result may be as large as `RESULT_BYTES_MAX` and a little more.
        """
        whole = self.encoded()
        if len(whole) <= bytes_max:
            return [(self.sequence, self.count, whole)]
        parts = []
        chunk: list[bytes] = []
        size = 0
        first = self.sequence
        for result in map(_encode, self.results()):
            if chunk and size + len(result) > bytes_max:
                parts.append((first, len(chunk), array_header(len(chunk)) + b"".join(chunk)))
                first += len(chunk)
                chunk, size = [], 0
            chunk.append(result)
            size += len(result)
        parts.append((first, len(chunk), array_header(len(chunk)) + b"".join(chunk)))
        return parts
