"""Microbenchmark of Synod's gRPC implementation against plain sockets and grpc.aio.

``python -m bench.micro.micro_rpc [--message-bytes 128] [--in-flight 1 64] [--seconds 0.5] [--repetitions 5] [--json]``
sends messages to an echo process on loopback, interleaving these methods:

- ``socket``: frames with a 4-byte length prefix on asyncio protocols; the lower bound;
- ``stream``: messages on one open call of `replica.rpc`;
- ``streams``: one open call per message in flight;
- ``unary``: a new call per message;
- ``grpc.aio``: one message at a time on an open grpcio call.

It reports the elapsed time and the CPU time of both processes per round trip, as medians in microseconds, for uvloop
and for asyncio's own loop.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import multiprocessing
import statistics
import struct
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import grpc
import grpc.aio
import uvloop

from replica.rpc import Call, Channel, Metadata, Server, Status
from replica.system.children import safe_path

ECHO: Final = "/bench.Echo/Echo"
HEAD: Final = struct.Struct(">I")

Loop = Callable[[], asyncio.AbstractEventLoop]
LOOPS: Final[dict[str, Loop]] = {"uvloop": uvloop.new_event_loop, "asyncio": asyncio.new_event_loop}


class SocketProtocol(asyncio.Protocol):
    """Length-prefixed frames on a plain socket."""

    def __init__(self, on_message: Callable[[SocketProtocol, bytes], None]) -> None:
        self._on_message = on_message
        self._rest = b""

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        data = self._rest + data
        at, end = 0, len(data)
        while end - at >= HEAD.size:
            (size,) = HEAD.unpack_from(data, at)
            if at + HEAD.size + size > end:
                break
            self._on_message(self, data[at + HEAD.size : at + HEAD.size + size])
            at += HEAD.size + size
        self._rest = data[at:]

    def send(self, message: bytes) -> None:
        self._transport.write(HEAD.pack(len(message)) + message)


class Echo:
    """Echoes every message of a call."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self.message = call.send

    def half_closed(self) -> None:
        self._call.end()

    def ended(self, _status: Status, _details: str, _trailers: Metadata) -> None: ...

    def writable(self) -> None: ...


class Listener:
    """The client's end of a stream."""

    def __init__(self, on_message: Callable[[bytes], None]) -> None:
        self.message = on_message

    def half_closed(self) -> None: ...

    def ended(self, status: Status, details: str, _trailers: Metadata) -> None:
        raise AssertionError(f"the stream ended: {status.name} {details}")

    def writable(self) -> None: ...


async def serve(pipe: Any) -> None:
    """Serve all methods until the pipe says "stop". Reply to other pipe messages with the CPU time."""
    loop = asyncio.get_running_loop()
    plain = await loop.create_server(lambda: SocketProtocol(SocketProtocol.send), "127.0.0.1", 0)
    server = Server()
    server.add_stream(ECHO, Echo)
    other = grpc.aio.server(options=[("grpc.so_reuseport", 0)])

    async def echo(_request: Any, context: Any) -> None:
        while (message := await context.read()) is not grpc.aio.EOF:
            await context.write(message)

    other.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler("bench.Echo", {"Echo": grpc.stream_stream_rpc_method_handler(echo)}),)
    )
    ports = {
        "socket": plain.sockets[0].getsockname()[1],
        "rpc": await server.listen("127.0.0.1:0"),
        "grpc.aio": other.add_insecure_port("127.0.0.1:0"),
    }
    await other.start()
    pipe.send(ports)
    stopped = asyncio.Event()

    def answer() -> None:
        if pipe.recv() == "stop":
            stopped.set()
        else:
            pipe.send(time.process_time())

    loop.add_reader(pipe.fileno(), answer)
    await stopped.wait()
    loop.remove_reader(pipe.fileno())
    plain.close()
    await server.stop()
    await other.stop(None)


def _serve(pipe: Any, loop: str) -> None:
    with asyncio.Runner(loop_factory=LOOPS[loop]) as runner:
        runner.run(serve(pipe))


@contextmanager
def echo_server(loop: str) -> Iterator[Any]:
    """Run the echo process, and yield the pipe to it."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=_serve, args=(theirs, loop), daemon=True)
    with safe_path():
        process.start()
    try:
        yield ours
        ours.send("stop")
        process.join(10)
    finally:
        process.kill()


class Counter:
    """Counts echoes, and sends a new message for each until the time is up."""

    def __init__(self, message: bytes, seconds: float) -> None:
        self.message = message
        self.count = 0
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        self._ends = time.perf_counter() + seconds

    def on_echo(self, send: Callable[[bytes], None]) -> None:
        self.count += 1
        if not self.count % 64 and time.perf_counter() > self._ends:
            if not self.done.done():
                self.done.set_result(None)
            return
        send(self.message)


async def by_socket(port: int, counter: Counter, in_flight: int) -> None:
    loop = asyncio.get_running_loop()
    back = lambda plain, _message: counter.on_echo(plain.send)  # noqa: E731 - as lean as what it is compared with
    transport, plain = await loop.create_connection(lambda: SocketProtocol(back), "127.0.0.1", port)
    for _ in range(in_flight):
        plain.send(counter.message)
    await counter.done
    transport.close()


async def by_stream(port: int, counter: Counter, in_flight: int) -> None:
    channel = Channel(f"127.0.0.1:{port}")
    call = channel.open(ECHO, Listener(lambda _message: counter.on_echo(call.send)))
    for _ in range(in_flight):
        call.send(counter.message)
    await counter.done
    call.cancel()
    await channel.close()


async def by_streams(port: int, counter: Counter, in_flight: int) -> None:
    channel = Channel(f"127.0.0.1:{port}")
    calls = []
    for _ in range(in_flight):
        listener = Listener(lambda _message: None)
        call = channel.open(ECHO, listener)
        listener.message = partial(_again, counter, call)
        calls.append(call)
    for call in calls:
        call.send(counter.message)
    await counter.done
    for call in calls:
        call.cancel()
    await channel.close()


def _again(counter: Counter, call: Call, _message: bytes) -> None:
    counter.on_echo(call.send)


async def by_unary(port: int, counter: Counter, in_flight: int) -> None:
    channel = Channel(f"127.0.0.1:{port}")

    async def caller() -> None:
        while not counter.done.done():
            await channel.unary(ECHO, counter.message)
            counter.on_echo(lambda _message: None)

    await asyncio.gather(*(caller() for _ in range(in_flight)))
    await channel.close()


async def by_grpc_aio(port: int, counter: Counter, _in_flight: int) -> None:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        call: Any = channel.stream_stream(ECHO)()
        while not counter.done.done():
            await call.write(counter.message)
            await call.read()
            counter.on_echo(lambda _message: None)
        call.cancel()


METHODS: Final = {
    "socket": ("socket", by_socket),
    "stream": ("rpc", by_stream),
    "streams": ("rpc", by_streams),
    "unary": ("rpc", by_unary),
    "grpc.aio": ("grpc.aio", by_grpc_aio),
}


async def measure_one(pipe: Any, ports: dict[str, int], way: str, in_flight: int, arguments: argparse.Namespace) -> Any:
    """Return the elapsed and the CPU microseconds per round trip."""
    service, run = METHODS[way]
    pipe.send("time")
    cpu = pipe.recv() + time.process_time()
    began = time.perf_counter()
    counter = Counter(bytes(arguments.message_bytes), arguments.seconds)
    await run(ports[service], counter, in_flight)
    took = time.perf_counter() - began
    pipe.send("time")
    cpu = pipe.recv() + time.process_time() - cpu
    return 1e6 * took / counter.count, 1e6 * cpu / counter.count


def measure(arguments: argparse.Namespace) -> list[dict[str, Any]]:
    """Measure all methods, interleaved."""
    results = []
    for loop, factory in LOOPS.items():
        if loop not in arguments.loops:
            continue
        with echo_server(loop) as pipe, asyncio.Runner(loop_factory=factory) as runner:
            ports = pipe.recv()
            for in_flight in arguments.in_flight:
                result: dict[str, list[tuple[float, float]]] = {}
                for _ in range(arguments.repetitions):
                    for way in arguments.ways:
                        if way == "grpc.aio" and in_flight > 1:
                            continue
                        one = measure_one(pipe, ports, way, in_flight, arguments)
                        result.setdefault(way, []).append(runner.run(one))
                results += [
                    {
                        "loop": loop,
                        "in_flight": in_flight,
                        "way": way,
                        "us_a_message": round(statistics.median(took for took, _ in each), 2),
                        "processor_us": round(statistics.median(used for _, used in each), 2),
                    }
                    for way, each in result.items()
                ]
    return results


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.micro.micro_rpc")
    parser.add_argument("--message-bytes", type=int, default=128)
    parser.add_argument("--in-flight", type=int, nargs="+", default=[1, 64])
    parser.add_argument("--seconds", type=float, default=0.5)
    parser.add_argument("--repetitions", type=int, default=5)
    parser.add_argument("--loops", nargs="+", choices=LOOPS, default=list(LOOPS))
    parser.add_argument("--ways", nargs="+", choices=METHODS, default=list(METHODS))
    parser.add_argument("--json", action="store_true")
    arguments = parser.parse_args()
    for result in measure(arguments):
        if arguments.json:
            sys.stdout.write(json.dumps(result) + "\n")
        else:
            sys.stdout.write(
                f"{result['loop']:8s} {result['in_flight']:4d} in flight  {result['way']:9s} "
                f"{result['us_a_message']:8.1f} us  {result['processor_us']:8.1f} us CPU\n"
            )


if __name__ == "__main__":
    main()
