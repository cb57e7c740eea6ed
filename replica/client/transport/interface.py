"""Transport interface between the client and the replicas: `Port` and `ClientStream`.

A *port* is a transport to the replicas of one cluster, not a TCP port; a *client stream* is one bidirectional stream to
one replica. A port only delivers frames in order, or fails; the client handles sessions, sequence numbers, retries and
deadlines. Frames are always the messages of ``client.proto``, so a replica serves all ports with the same code.

`replica.client.port` selects the port for a URL. Creating a port must not start anything: it may be created on one
thread and used on another, and is first used on a running event loop.

The client relies on these rules:

- `Port.attach` opens a stream and sends the handshake (``hello``). The reply arrives later, as the first frame.
- `ClientStream.send` returns when the transport has accepted the frame, which provides backpressure. One call at a
  time. Neither side modifies the frame afterwards.
- `ClientStream.receive` returns the replica's frames in order. One call at a time, concurrently with `send`.
- Both raise `StreamLost` once either side has ended the stream. Sent frames may or may not have arrived.
- `ClientStream.close` is idempotent and allowed at any time. Pending `send` and `receive` calls raise `StreamLost`.
- Requests are answered only on the stream that carried them.

If a stream also implements `CallbackStream`, which is cheaper, the client uses that interface.

A port that runs its own replica may have two more attributes. While ``starting`` is true, no operation times out.
``advice`` replaces the advice of `Unavailable`, which is about a cluster.

A port may have ``await_successor(endpoint, silent)``, a `Port.status` with ``StatusRequest.await_successor``. Without
it, the client polls `Port.status` while a leader is silent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Final, Protocol, TypeAlias, runtime_checkable

import msgspec

from replica.client.errors import NotCommitted
from replica.wire.typed import ClientFrame, Hello, ServerFrame, StatusReply


class StreamLost(Exception):
    """The stream could not be opened or has ended.

    ``mismatch`` is the error class to report to callers if every retry would fail in the same way.
    """

    def __init__(self, text: str, mismatch: type[NotCommitted] | None = None) -> None:
        super().__init__(text)
        self.mismatch = mismatch


class ClientStream(Protocol):
    """A stream to one replica. The module docstring states its rules."""

    async def send(self, frame: ClientFrame, /) -> None:
        """Send a frame; return when the transport has accepted it. Raises `StreamLost`."""

    async def receive(self) -> ServerFrame:
        """Return the next frame. Raises `StreamLost` if there are no more."""

    async def close(self) -> None:
        """End the stream now. Idempotent; never raises."""


class Listener(Protocol):
    """Receives the events of a `CallbackStream`."""

    def received(self, frame: ServerFrame, /) -> None:
        """Handle the next frame."""

    def writable(self) -> None:
        """Resume sending after backpressure."""

    def lost(self, error: StreamLost, /) -> None:
        """Handle the end of the stream. Called once, as the last event."""


@runtime_checkable
class CallbackStream(Protocol):
    """A client stream driven by callbacks on the event loop."""

    def listen(self, listener: Listener, /) -> None:
        """Deliver events to ``listener``, starting with buffered frames."""

    def put(self, frame: ClientFrame, /) -> bool:
        """Send a frame. Return False if the next must wait for `Listener.writable`."""

    async def close(self) -> None:
        """End the stream, as `ClientStream.close` does. The listener receives no further events."""


class Port(Protocol):
    """A transport to the replicas of one cluster."""

    @property
    def endpoints(self) -> Sequence[str]:
        """At least one seed endpoint, in the port's own notation. Replicas may announce more."""

    async def attach(self, endpoint: str, hello: Hello) -> ClientStream:
        """Open a stream to ``endpoint`` and send ``hello`` on it. Raises `StreamLost`. May be cancelled."""

    async def status(self, endpoint: str) -> StatusReply:
        """Return the replica's status. Raises `StreamLost`. May be cancelled."""

    async def close(self) -> None:
        """Close what `attach` and `status` opened, and stop what this port started."""


def prefers_first(port: Port) -> bool:
    """Return True if the port wants its client at its first endpoint whenever that replica can serve it."""
    return bool(getattr(port, "prefers_first", False))


def is_starting(port: Port | None) -> bool:
    """Return True if the port is waiting for a replica that it runs on demand."""
    return getattr(port, "starting", False)


measuring_space: Final = ContextVar("measuring_space", default=False)
"""Whether `Port.status` also requests the reclaimable space. Liveness probes do not, because it costs a scan."""


class PortOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options passed to every port, which may ignore those it does not need. See `Options` for the fields."""

    tls_authority: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    token: str = ""


PortFactory: TypeAlias = Callable[[str, PortOptions], Port]
"""Creates a port from the full URL and the options. Raises `InvalidArgument` if the URL is invalid."""
