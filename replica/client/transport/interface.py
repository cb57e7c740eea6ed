"""The session port: everything that the client knows of the way to a replica.

A *port* reaches the replicas of one cluster, an *attachment* is one stream to one of them. The client above keeps
sessions, sequences, retries and deadlines; a port moves frames, in order, or fails. Frames are the messages of
``client.proto``, whatever they travel on, so a replica serves every port with the same code.

Which port serves a URL is found by `replica.client.port`. Opening one must not start anything:
it may be created in one thread and used in another, and it is first used when an event loop runs.

The contract, which the client relies on:

- `Port.attach` opens a stream and sends ``hello`` as its first frame. It does not wait for the welcome: that is the
  first frame received.
- `Attachment.send` returns when the transport has taken the frame, and so holds back a sender that is too fast. One
  call at a time. The frame is not touched afterwards by either side.
- `Attachment.receive` returns the frames of the replica in order. One call at a time; it may wait while `send` does.
- Either raises `StreamLost` once the stream has ended, whichever side ended it. Frames that were sent may have
  arrived or not.
- `Attachment.close` may be called at any time and more than once; calls that wait in `send` or `receive` then raise
  `StreamLost`.
- What one attachment carries is answered on that attachment alone.

An attachment may offer the same by plain calls (`CallbackStream`), which costs a client less; it is then used so.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol, TypeAlias, runtime_checkable

import msgspec

from replica.client.errors import NotCommitted
from replica.wire.typed import ClientFrame, Hello, ServerFrame, StatusReply


class StreamLost(Exception):
    """The stream cannot be opened or has ended; the text says why, for people.

    ``mismatch``: what it is to whoever waits, when another attempt would end likewise.
    """

    def __init__(self, text: str, mismatch: type[NotCommitted] | None = None) -> None:
        super().__init__(text)
        self.mismatch = mismatch


class ClientStream(Protocol):
    """One stream to one replica; see the rules in the module's text."""

    async def send(self, frame: ClientFrame, /) -> None:
        """Hand over a frame; returns when it has been taken. Raises `StreamLost`."""

    async def receive(self) -> ServerFrame:
        """The next frame. Raises `StreamLost` when there will be none."""

    async def close(self) -> None:
        """End the stream now. Never raises; does nothing the second time."""


class Listener(Protocol):
    """Who is told what happens to an attachment."""

    def received(self, frame: ServerFrame, /) -> None:
        """The next frame of the replica."""

    def writable(self) -> None:
        """There is room for frames again."""

    def lost(self, error: StreamLost, /) -> None:
        """The stream has ended. Told once, and the last thing that is told."""


@runtime_checkable
class CallbackStream(Protocol):
    """An attachment that works by plain calls on the event loop."""

    def listen(self, listener: Listener, /) -> None:
        """Tell ``listener`` from here on, beginning with what has come already."""

    def put(self, frame: ClientFrame, /) -> bool:
        """Hand over a frame. False when the next one should wait until `Listener.writable`."""

    async def close(self) -> None:
        """As `Attachment.close`; the listener is told nothing more."""


class Port(Protocol):
    """The way to the replicas of one cluster."""

    @property
    def endpoints(self) -> Sequence[str]:
        """Where to begin, in the port's own notation; at least one. Replicas may name more in their welcome."""

    async def attach(self, endpoint: str, hello: Hello) -> ClientStream:
        """Open a stream to ``endpoint`` and send ``hello`` on it. Raises `StreamLost`. May be cancelled."""

    async def status(self, endpoint: str) -> StatusReply:
        """What the replica says of itself. Raises `StreamLost`. May be cancelled."""

    async def close(self) -> None:
        """Close what `attach` and `status` opened, and stop what this port started."""


class PortOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What every port is given beside its URL; a port uses what it understands."""

    tls_authority: str = ""
    """File with the certificates (PEM) by which replicas are recognised; empty: no TLS."""
    tls_certificate: str = ""
    """File with this client's certificate chain (PEM), for mutual TLS."""
    tls_key: str = ""
    """File with the key of that certificate (PEM)."""
    token: str = ""
    """What this client shows to the replicas, where they ask for tokens."""


PortFactory: TypeAlias = Callable[[str, PortOptions], Port]
"""Takes the whole URL and the options; raises `InvalidArgument` when the URL makes no sense."""
