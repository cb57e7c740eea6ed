"""Stub servers that reply immediately, used to measure the load generator's maximum throughput.

``python -m bench.load.stub_server session`` (or ``etcd``) prints its port and serves until standard input closes. It
stores nothing, so its replies do not form a valid history: every put succeeds at revision 1, and no key is ever found.
The generator's throughput against it is its *ceiling*. A result within `bench.results.CEILING_FACTOR` of the ceiling is
*client-bound*: it may measure the generator rather than the system.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from collections.abc import Callable
from typing import Final

import msgspec

from bench.load import etcd_methods
from bench.load.event_loop import run
from replica.kv.operations import (
    BATCH_BYTES_MAX,
    BATCH_OPERATIONS_MAX,
    KEY_BYTES_MAX,
    SESSION_WINDOW,
    TRANSACTION_OPERATIONS_MAX,
    VALUE_BYTES_MAX,
    Added,
    AnyResult,
    Deleted,
    Got,
    Ranged,
    Transacted,
    Written,
)
from replica.rpc import Call, Metadata, Receiver, Server, Status
from replica.wire.etcd import rpc_pb2 as etcd
from replica.wire.v1 import client_pb2

WIRE_VERSION: Final = 1
MESSAGE_BYTES_MAX: Final = 64 << 20

_OPERATIONS: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])
_ENCODER: Final = msgspec.msgpack.Encoder()


# ---------------------------------------------------------------------------------------------------- Synod's session

# Keyed by the operation's tag, which is the second byte of its encoding.
_ANSWERS: Final[dict[int, AnyResult]] = {
    1: Written(1),
    2: Got(1),
    3: Ranged(1),
    4: Deleted(1),
    5: Deleted(1),
    6: Added(1, value=1),
    7: Transacted(1, succeeded=True),
}
_ENCODED: Final = {tag: msgspec.Raw(_ENCODER.encode(answer)) for tag, answer in _ANSWERS.items()}


def _answer(operations: bytes) -> bytes:
    """Return the encoded results for an encoded batch."""
    return _ENCODER.encode([_ENCODED[bytes(memoryview(each)[1:2])[0]] for each in _OPERATIONS.decode(operations)])


class _Responder:
    """Base of the stub call handlers."""

    def __init__(self, call: Call) -> None:
        self._call = call

    def message(self, data: bytes, /) -> None:
        raise NotImplementedError

    def half_closed(self) -> None:
        self._call.end()

    def writable(self) -> None: ...

    def ended(self, status: Status, details: str, trailers: Metadata, /) -> None: ...


class StubSession(_Responder):
    """A session in which everything succeeds."""

    def message(self, data: bytes, /) -> None:
        received, reply = client_pb2.ClientFrame.FromString(data), client_pb2.ServerFrame()
        if received.HasField("hello"):
            reply.welcome.wire_version = received.hello.wire_version or WIRE_VERSION
            reply.welcome.cluster = "instant"
            reply.welcome.replica = reply.welcome.leader = 1
            reply.welcome.session = 1
            reply.welcome.epoch = 1
            reply.welcome.protocol = "instant"
            reply.welcome.exactly_once = True
            limits = reply.welcome.limits
            limits.key_bytes_max, limits.value_bytes_max = KEY_BYTES_MAX, VALUE_BYTES_MAX
            limits.run_operations_max, limits.frame_bytes_max = BATCH_OPERATIONS_MAX, 2 * BATCH_BYTES_MAX
            limits.session_window = SESSION_WINDOW
            limits.transaction_operations_max = TRANSACTION_OPERATIONS_MAX
        for each in received.runs:
            reply.results.add(first_sequence=each.first_sequence, count=each.count, results=_answer(each.operations))
        for read in received.reads:
            reply.read_results.add(id=read.id, results=_answer(read.operations))
        self._call.send(reply.SerializeToString())
        if received.goodbye:
            self._call.end()


# -------------------------------------------------------------------------------------------------------------- etcd

_HEADER_ONLY: Final = etcd.PutResponse(header={"revision": 1}).SerializeToString()
"""A header with a revision, which is a valid response to a put, range, delete or transaction."""


class StubUnary(_Responder):
    """Replies to every call with the same bytes."""

    def message(self, _data: bytes, /) -> None:
        """Ignore the request; the reply is sent on half-close."""

    def half_closed(self) -> None:
        self._call.reply(_HEADER_ONLY)


async def serve(methods: dict[str, Callable[[Call], Receiver]]) -> tuple[Server, int]:
    """Serve ``methods`` on a free port."""
    server = Server(message_bytes_max=MESSAGE_BYTES_MAX)
    for path, accept in methods.items():
        server.add_stream(path, accept)
    return server, await server.listen("127.0.0.1:0")


METHODS: Final[dict[str, dict[str, Callable[[Call], Receiver]]]] = {
    "session": {"/synod.v1.Session/Attach": StubSession},
    "etcd": dict.fromkeys(
        (etcd_methods.PUT, etcd_methods.RANGE, etcd_methods.DELETE_RANGE, etcd_methods.TXN, etcd_methods.STATUS),
        StubUnary,
    ),
}


async def _main(rpc: str) -> None:
    server, port = await serve(METHODS[rpc])
    sys.stdout.write(f"{port}\n")
    sys.stdout.flush()
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while await reader.read(1024):
        pass
    await server.stop()


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    run(_main(sys.argv[1]))


if __name__ == "__main__":
    main()
