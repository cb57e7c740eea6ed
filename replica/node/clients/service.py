"""`Session.Attach` over gRPC: a frame that comes in is a plain call, and so is one that goes out.

It is served to clients, and to the other replicas where they listen for each other: what stands in front of a store
there (`replica.gateways`) has judged its clients itself, and hands on to the leader what they ask for.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import DecodeError

from replica.rpc import Call, Metadata, RpcError, Server, Status
from replica.wire import typed as wire

from .sessions import Sessions
from .stream import ClientStream

__all__ = ["SessionService"]


class SessionService:
    """Serves sessions with the coders of the messages and nothing in between."""

    def __init__(
        self,
        sessions: Sessions,
        report: Callable[[Exception], None],
        *,
        vouch: Callable[[Call], None] | None = None,
    ) -> None:
        """``report`` is told of what should not happen: a frame on which this replica failed. With ``vouch``, which
        raises `RpcError` for whoever is no replica, those who call are replicas and may do everything.
        """
        self._sessions = sessions
        self._report = report
        self._vouch = vouch
        self._vouched: set[_Stream] = set()

    def add_to(self, server: Server) -> None:
        """Serve sessions there."""
        server.add_stream(wire.method_path(wire.SESSION, "Attach"), self._accept)

    def _accept(self, call: Call) -> _Stream:
        if self._vouch is None:
            return _Stream(call, self._sessions.attach(call), self._sessions, self._report)
        self._vouch(call)
        stream = _Stream(call, self._sessions.attach(), self._sessions, self._report)
        self._vouched.add(stream)
        return stream

    def review(self) -> None:
        """End the streams of those who are no replicas of this cluster any more."""
        assert self._vouch is not None
        for stream in list(self._vouched):
            if stream.over:
                self._vouched.discard(stream)
                continue
            try:
                self._vouch(stream.call)
            except RpcError as error:
                stream.refuse(error)


class _Stream:
    """One stream of a client."""

    __slots__ = ("_attachment", "_report", "_sessions", "call", "over")

    def __init__(
        self, call: Call, attachment: ClientStream, sessions: Sessions, report: Callable[[Exception], None]
    ) -> None:
        self.call = call
        self.over = False
        self._sessions = sessions
        self._report = report
        self._attachment = attachment
        self._attachment.on_wake = self._send

    def _send(self) -> None:
        """Send what has accumulated, as long as the client takes it; end the stream when there will be nothing more."""
        call, attachment = self.call, self._attachment
        while not call.unsent:
            frame = attachment.take_encoded()
            if frame is None:
                if attachment.ended and not call.done:
                    call.end()
                    self._gone()
                break
            call.push(frame)

    def refuse(self, error: RpcError) -> None:
        """End the stream at once, and say why."""
        if not self.call.done:
            self.call.end(error.status, error.details())
        self._gone()

    def _gone(self) -> None:
        self.over = True
        self._attachment.on_wake = None
        self._sessions.detach(self._attachment)

    def message(self, data: bytes, /) -> None:
        attachment = self._attachment
        try:
            self._sessions.receive(attachment, wire.ClientFrame.FromString(data))
        except DecodeError:
            attachment.put_closing(wire.Code.INVALID, "a frame could not be decoded")
            attachment.wake()
        except Exception as error:  # noqa: BLE001 - one client's frame must not cost the others their replica
            self._report(error)
            attachment.put_closing(wire.Code.INTERNAL, "the replica failed on a frame; its log says more")
            attachment.wake()

    def half_closed(self) -> None:
        # What is there already is still sent.
        self._attachment.ended = True
        self._attachment.wake()

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        self._gone()

    def writable(self) -> None:
        self._send()
