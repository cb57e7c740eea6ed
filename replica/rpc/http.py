"""HTTP/2 streams that carry a plain HTTP request instead of a gRPC call."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from .bounds import UNSENT_BYTES_MAX
from .headers import http_response_block
from .status import Status
from .stream import Stream

__all__ = ["HttpStream"]


class HttpStream(Stream):
    """The server's side of a request whose bodies have no gRPC framing.

    The receiver gets the request body in arbitrary pieces as messages, then ``half_closed``. The response obeys flow
    control as gRPC messages do: `unsent` counts what is held back, and the receiver is told when it has left.
    """

    __slots__ = ()

    framed = False

    def take(self, data: bytes, start: int, stop: int) -> None:
        """Pass on a piece of the request body."""
        self.tell(self.receiver.message, data[start:stop])

    def count_buffered(self, size: int) -> None:
        """Count bytes that the receiver buffers against the connection's limit, until `forget_waiting`."""
        self._keep(size)

    def send_response(self, status: int, headers: Iterable[tuple[str, str]] = ()) -> None:
        """Send the status and the headers. Header names are in lower case."""
        if not self.done:
            self._connection.send_headers(self.number, http_response_block(status, headers), end=False)

    def write(self, data: bytes, *, last: bool = False) -> None:
        """Send a piece of the response body; ``last`` ends the response once it has left. Never waits."""
        if self.done or self._ending is not None:
            return
        if last:
            self._ending = b""
        if not data:
            if last and not self._held:
                self._connection.finish(self)
            return
        connection = self._connection
        self._held = self._held or deque()
        self._held.append(memoryview(data))
        self.unsent += len(data)
        connection.unsent += len(data)
        connection.release(self)
        if connection.unsent > UNSENT_BYTES_MAX:
            connection.drop(self, Status.RESOURCE_EXHAUSTED, "the client does not read its responses")
