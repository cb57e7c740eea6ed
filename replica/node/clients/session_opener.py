"""Sessions that are being opened, or were a moment ago, by the nonce of whoever asked."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.interface import Reject
from replica.kv import batches
from replica.kv import operations as kv
from replica.wire import typed as wire

from .backend import Backend
from .rejections import CODES, MESSAGES, make_rejection
from .stream import ClientStream

__all__ = ["SessionOpener"]

OPENINGS_MAX: Final = 4096
"""Openings of sessions that a replica remembers by their nonce."""


class _Opening:
    """A session that is being opened, or was, for whoever greets with its nonce."""

    __slots__ = ("attachment", "session")

    def __init__(self, attachment: ClientStream) -> None:
        self.attachment = attachment
        """Who asked last: the streams before are gone, or will not be told."""
        self.session = 0
        """0 until it is there."""


class SessionOpener:
    """Those of one replica. On the loop's thread."""

    def __init__(
        self,
        engine: Backend,
        bind: Callable[[ClientStream, int], None],
        close: Callable[[ClientStream, wire.Code, str], None],
    ) -> None:
        """``bind`` gives a stream its session, ``close`` ends one."""
        self._engine = engine
        self._bind = bind
        self._close = close
        self._openings: dict[bytes, _Opening] = {}
        """Those asked for last; a client that lost its stream before it was welcomed comes with its nonce again."""

    def open(self, attachment: ClientStream, nonce: bytes) -> None:
        """Have a session opened for a stream, or find the one that was opened for its nonce."""
        opening = self._openings.get(nonce)
        if opening is not None:
            if opening.session:
                self._bind(attachment, opening.session)
                return
            # It is being decided: who comes with the same nonce is the same client, on a new stream.
            attachment.opening = True
            opening.attachment, before = attachment, opening.attachment
            before.opening = False
            if not before.ended:
                self._close(before, wire.Code.UNAVAILABLE, "the session is being opened on another stream")
            return
        attachment.opening = True
        opening = self._openings[nonce] = _Opening(attachment)
        if len(self._openings) > OPENINGS_MAX:
            del self._openings[next(iter(self._openings))]

        def opened(outcome: bytes | Reject) -> None:
            attachment = opening.attachment
            attachment.opening = False
            if isinstance(outcome, Reject):
                if self._openings.get(nonce) is opening:
                    del self._openings[nonce]
                if attachment.ended:
                    return
                attachment.put_rejection(make_rejection(self._engine, outcome.reason, outcome.definite, outcome.hint))
                self._close(attachment, CODES[outcome.reason], f"no session opened: {MESSAGES[outcome.reason]}")
                return
            result = batches.decode_results(outcome, 1)[0]
            if isinstance(result, kv.SessionOpened):
                opening.session = result.session
            if attachment.ended:
                return
            if not isinstance(result, kv.SessionOpened):
                message = result.message if isinstance(result, kv.Failed) else "unexpected answer"
                self._close(attachment, wire.Code.INTERNAL, f"no session opened: {message}")
                return
            self._bind(attachment, result.session)

        operations = batches.encode_operations([kv.OpenSession(nonce)])
        self._engine.propose_detached(operations, 1, opened, system=True)
