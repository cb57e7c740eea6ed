"""Chunked encoding of large etcd responses, within the replica's memory budget.

Protobuf messages concatenate, so a response is a list of encoded chunks and never one object. It needs its own size in
memory, and each chunk is freed when it has been sent.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from google.protobuf.message import Message

from replica.gateways.store import Store
from replica.kv.history import History
from replica.kv.steps import Steps
from replica.node.response_budget import FIRST_BYTES, Reservation
from replica.rpc import Call, RpcError, Status

SENT_AT_ONCE_BYTES: Final = 256 << 10
"""Bytes written to the connection before waiting for it to drain."""

SENT_PER_ITERATION_BYTES: Final = 2 << 20

JSON_BYTES_MAX: Final = 32 << 20
"""A larger response is not served as JSON, which is converted as a whole."""

JSON_EXPANSION: Final = 5
"""Converting a response to JSON takes about this many times its size in memory."""

_LENGTH_DELIMITED: Final = 2

SHORT_VARINTS: Final = 1 << 14

VARINTS: Final = tuple(bytes((n,) if n < 0x80 else (n & 0x7F | 0x80, n >> 7)) for n in range(SHORT_VARINTS))
"""The encodings of small numbers. Computing them instead took a twelfth of a page's CPU time."""

_CONTINUED: Final = tuple(bytes((n & 0x7F | 0x80, n >> 7 | 0x80)) for n in range(SHORT_VARINTS))
"""The lowest 14 bits of larger numbers."""


def field_tag(number: int) -> bytes:
    """Encode the tag of a field that holds a message."""
    return varint(number << 3 | _LENGTH_DELIMITED)


def varint(number: int) -> bytes:
    """Encode a number that is not negative, as protobuf does."""
    if number < SHORT_VARINTS:
        return VARINTS[number]
    return _CONTINUED[number & 0x3FFF] + varint(number >> 14)


class ResponseTooLarge(RpcError):
    """The response would exceed a limit."""

    def __init__(self, limit: str) -> None:
        self.limit = limit
        super().__init__(
            Status.RESOURCE_EXHAUSTED,
            f"synod: the response would be larger than {limit}; read the range in pages, with a limit",
        )


class _OutOfMemory(Exception):
    """Other responses hold the memory that this one needs."""


class MemoryTracker:
    """Tracks the memory that one response uses while it is built."""

    def __init__(self, reservation: Reservation, bytes_max: int) -> None:
        self.used = 0
        self.expected = 0
        """The response's known final size, or 0 if unknown."""
        self.bytes_max = bytes_max
        self._reservation = reservation

    def add(self, size: int) -> None:
        """Count ``size`` more bytes. Raises `ResponseTooLarge`."""
        self.used += size
        self.check(self.used)
        if self.used > self._reservation.size and not self._reservation.resize(max(self.used, self.expected)):
            raise _OutOfMemory

    def check(self, size: int) -> None:
        """Raise `ResponseTooLarge` if a response of that size is over the limit."""
        if size > self.bytes_max:
            raise ResponseTooLarge(f"{self.bytes_max} bytes (three quarters of {self._reservation.budget.origin})")


class Body:
    """An encoded protobuf message, in chunks."""

    __slots__ = ("chunks", "size")

    def __init__(self, initial: Message | None = None) -> None:
        self.chunks: deque[bytes] = deque()
        self.size = 0
        if initial is not None:
            self.add(initial.SerializeToString())

    def add(self, fields: bytes) -> None:
        """Append encoded fields."""
        self.chunks.append(fields)
        self.size += len(fields)

    def add_message(self, number: int, child: Body) -> None:
        """Append ``child`` as the field with that number."""
        self.add(field_tag(number) + varint(child.size))
        self.chunks += child.chunks
        self.size += child.size


class EncodedResponse(NamedTuple):
    """A finished response. Its receiver sends or decodes it, and releases it."""

    kind: type[Message]
    body: Body
    reservation: Reservation
    deadline: float
    """The event loop time at which a call whose client does not read the response is cancelled."""

    def release(self) -> None:
        """Free the remaining chunks and the memory reservation."""
        self.body.chunks.clear()
        self.reservation.release()

    def decoded(self) -> Message:
        """Decode the response and free its chunks. The caller still releases it. Raises `ResponseTooLarge`."""
        budget = self.reservation.budget
        if self.body.size > JSON_BYTES_MAX:
            raise ResponseTooLarge(f"the {JSON_BYTES_MAX} bytes that are served as JSON")
        if budget.lowered_by and self.body.size > (bytes_max := budget.bytes_max // JSON_EXPANSION):
            raise ResponseTooLarge(f"the {bytes_max} bytes that are served as JSON (a fifth of {budget.origin})")
        encoded = b"".join(self.body.chunks)
        self.body.chunks.clear()
        return self.kind.FromString(encoded)

    async def send(self, call: Call, writable: asyncio.Event) -> None:
        """Send the response with backpressure. The caller sets ``writable`` when the call drains."""
        chunks, sent = self.body.chunks, 0
        call.send_head(self.body.size)
        try:
            async with asyncio.timeout_at(self.deadline):
                while chunks:
                    chunk = memoryview(chunks.popleft())
                    for start in range(0, len(chunk), SENT_AT_ONCE_BYTES):
                        call.send_part(part := chunk[start : start + SENT_AT_ONCE_BYTES])
                        sent += len(part)
                        if call.unsent:
                            writable.clear()
                            await writable.wait()
                            sent = 0
                        elif sent >= SENT_PER_ITERATION_BYTES:
                            await asyncio.sleep(0)
                            sent = 0
        except TimeoutError:
            call.cancel(Status.DEADLINE_EXCEEDED, "synod: the client did not read the response in time")
        else:
            call.end()


async def build(
    store: Store,
    kind: type[Message],
    revision: int,
    steps: Callable[[History, MemoryTracker], Steps[Body]],
    describe: Callable[[], str],
) -> EncodedResponse:
    """Build a response in slices, with ``revision`` and all later ones pinned against compaction.

    If other responses hold the memory that it turns out to need, it waits for that much and starts again. Raises
    `RpcError` or `SynodError`.
    """
    budget, timeout_s = store.engine.responses, store.engine.config.limits.read_timeout_s
    history, needed = store.history, FIRST_BYTES
    deadline = asyncio.get_running_loop().time() + timeout_s
    try:
        with history.pinned(max(revision, history.gc_floor)):
            async with asyncio.timeout_at(deadline):
                while True:
                    reservation = await budget.reserve(needed)
                    memory = MemoryTracker(reservation, budget.response_bytes_max)
                    try:
                        body = await store.run(history, steps(history, memory), describe)
                    except BaseException as error:
                        if isinstance(error, _OutOfMemory | ResponseTooLarge):
                            error.__traceback__ = None  # its frames hold the chunks
                        reservation.release()
                        if not isinstance(error, _OutOfMemory):
                            raise
                        needed = min(max(memory.expected, 2 * memory.used), memory.bytes_max)
                    else:
                        reservation.resize(min(body.size, reservation.size))
                        return EncodedResponse(kind, body, reservation, deadline)
    except TimeoutError:
        raise RpcError(
            Status.DEADLINE_EXCEEDED,
            f"synod: the read took more than {timeout_s:g} s (limits.read_timeout_s); read the range in pages",
        ) from None
