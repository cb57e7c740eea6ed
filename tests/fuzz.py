"""Fuzzer for every port of a running cluster: ``make fuzz``, or ``python -m tests.fuzz``.

Starts three replica processes, stops the third, and impersonates it, with its disk id and a later incarnation, so that
the other two accept the handshake. Inputs are generated from a seed:

- *client port*: random bytes, mutated golden frames, and valid frames with mutated operations; malformed `Admin` calls
  and handshakes; bytes that are not HTTP/2;
- *peer port*: malformed handshakes, frames and snapshot requests; valid frames with undecodable messages or messages of
  other epochs. Decodable messages of the current epoch are never sent, because no protocol here tolerates Byzantine
  faults;
- *etcd API*, on the client port: mutated requests, as gRPC and as JSON;
- *metrics port*: bytes that are not HTTP, and malformed requests.

A client writes throughout. At the end each replica must still be the same process, have logged no failure, have grown
by less than `GROWTH_BYTES_MAX` since the first fifth of the inputs, and serve.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import psutil
from google.protobuf.message import DecodeError

from deploy import Cluster
from replica.client import connect_async
from replica.consensus.codec import Codec, MalformedValue
from replica.consensus.registry import find_protocol
from replica.gateways.etcd import json
from replica.kv.features import SUPPORTED_LEVEL
from replica.rpc import Channel, RpcError
from replica.storage.data_directory import read_identity
from replica.wire import typed as wire
from tests.golden.file import load
from tests.support.etcd import Requests

GROWTH_BYTES_MAX = 48 << 20
"""Memory growth allowed after the first fifth of the inputs: the log and caches grow with the client's writes."""

FRAMES_PER_STREAM = 200
CONCURRENT = 8
CALL_TIMEOUT_S = 10.0

FAILURES = ("failed to handle a client frame", "raised in core", "raised by servicer", "Fatal", "failed")
"""Log fragments that show a replica failed on an input. gRPC also logs decode errors as raised; those are ignored."""

PREFIXES = (b"", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"GET /metrics HTTP/1.1\r\n", b"\x16\x03\x01")
"""Connection prefixes: none, HTTP/2, HTTP/1.1 and TLS."""

NODE = {"log": {"level": "error"}, "etcd": {"enabled": True}}

_IDENTITY: Callable[[bytes], bytes] = bytes


class Fuzzer:
    """Generates and sends inputs, and counts them by destination."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.random = random.Random(seed)
        self.requests = Requests(seed)
        self.sent: Counter[str] = Counter()
        self.cluster = cluster
        self.targets = cluster.layout.replicas[:2]
        self.impersonated = cluster.layout.replicas[2]
        self.disk = read_identity(cluster.folder / f"replica-{self.impersonated.replica}" / "data").disk
        self.incarnation = 1000
        known = {name: bytes.fromhex(versions[-1]) for name, versions in load().items()}
        self.frames = [data for name, data in known.items() if name.startswith("wire/")]
        self.messages = [data for name, data in known.items() if name.startswith(f"{cluster.layout.protocol}/message/")]
        self.operations = [data for name, data in known.items() if name.startswith("kv/operation/")]
        self.codec = Codec(find_protocol(cluster.layout.protocol))

    # ---------------------------------------------------------------------------------------------------------- inputs

    def noise(self) -> bytes:
        """Return random bytes, usually few."""
        return self.random.randbytes(int(self.random.expovariate(1 / 60)))

    def mutated(self, data: bytes) -> bytes:
        """Return ``data`` with random mutations. The result may still be valid."""
        rng, changed = self.random, bytearray(data)
        for _ in range(1 + int(rng.expovariate(1.0))):
            at = rng.randrange(len(changed) + 1)
            match rng.randrange(5):
                case 0 if at < len(changed):
                    changed[at] = rng.randrange(256)
                case 1:
                    del changed[at:]
                case 2:
                    changed[at:at] = changed[: rng.randrange(len(changed) + 1)]
                case 3:
                    changed[at:at] = self.noise()
                case _:
                    changed[at:at] = b"\xff" * rng.randrange(12)
        return bytes(changed)

    def frame(self) -> bytes:
        """Return a random or mutated frame for either port."""
        return self.noise() if self.random.random() < 0.3 else self.mutated(self.random.choice(self.frames))

    def client_frame(self) -> bytes:
        """Return a frame for a client stream after its handshake."""
        rng = self.random
        if rng.random() < 0.2:
            return self.frame()
        count = rng.choice([0, 1, 1, 1, 2, 5000, (1 << 32) - 1])
        made = self.mutated(rng.choice(self.operations)) if rng.random() < 0.7 else self.noise()
        operations = b"\x91" + made if rng.random() < 0.7 else made
        frame = wire.ClientFrame()
        match rng.randrange(4):
            case 0:
                frame.runs.add(first_sequence=rng.choice([0, 1, 1 << 63]), count=count, operations=operations)
            case 1:
                frame.reads.add(id=1, consistency=rng.randrange(6), count=count, operations=operations)
            case 2:
                frame.watches.add(id=rng.randrange(3), first=self.noise(), last=self.noise(), revision=rng.randrange(9))
            case _:
                frame.unwatch.append(rng.randrange(1 << 40))
        return frame.SerializeToString()

    def peer_frame(self) -> bytes:
        """Return a frame for a peer stream after its handshake, with no message that the protocol would accept."""
        rng = self.random
        if rng.random() < 0.4:
            return self.frame_without_messages()
        epoch = rng.choice([1, 1, 1, 0, 2, (1 << 64) - 1])
        messages = [self.noise() if rng.random() < 0.4 else self.mutated(rng.choice(self.messages)) for _ in range(3)]
        if epoch == 1:
            messages = [data for data in messages if not self.decodes(data)]
        return wire.PeerFrame(messages=wire.Messages(epoch=epoch, messages=messages)).SerializeToString()

    def frame_without_messages(self) -> bytes:
        """Return a frame that contains no decodable protocol message."""
        while True:
            data = self.frame()
            try:
                frame = wire.PeerFrame.FromString(data)
            except DecodeError:
                return data
            if not any(self.decodes(each) for each in frame.messages.messages):
                return data

    def keeps_stream_open(self, data: bytes) -> bool:
        """Return True if a client stream stays open after this frame."""
        try:
            frame = wire.ClientFrame.FromString(data)
        except DecodeError:
            return False
        return not frame.HasField("hello") and not frame.goodbye

    def decodes(self, data: bytes) -> bool:
        """Return True if ``data`` is a valid protocol message."""
        try:
            self.codec.decode_message(data)
        except MalformedValue:
            return False
        return True

    # ---------------------------------------------------------------------------------------------------------- sending

    async def attach(self, address: str, frames: list[bytes]) -> None:
        """Send frames on a client stream, usually after a valid handshake."""
        hello = wire.Hello(wire_version=wire.WIRE_VERSION, nonce=self.random.randbytes(16), client="fuzz")
        # A frame that may close the stream goes last, so that every counted frame is processed.
        valid = [frame for frame in frames if self.keeps_stream_open(frame)]
        sent = [wire.ClientFrame(hello=hello).SerializeToString(), *valid, self.frame()]
        if self.random.random() < 0.1:
            sent = [self.frame()]
        await self._stream(address, wire.method_path(wire.SESSION, "Attach"), sent)

    async def connect(self, address: str, recipient: int, frames: list[bytes]) -> None:
        """Send frames on a peer stream, usually after a valid handshake."""
        self.incarnation += 1
        handshake = wire.Greeting(
            wire_version=wire.WIRE_VERSION,
            cluster=self.cluster.layout.cluster,
            replica=self.impersonated.replica,
            recipient=recipient,
            disk=self.disk,
            incarnation=self.incarnation,
            connection=1,
            epoch=1,
            protocol=self.cluster.layout.protocol,
            admitted=True,
            supported_feature_level=SUPPORTED_LEVEL,
            release_feature_level=SUPPORTED_LEVEL,
        )
        sent = [wire.PeerFrame(greeting=handshake).SerializeToString(), *frames]
        if self.random.random() < 0.1:
            sent = frames[:1]
        await self._stream(address, wire.method_path(wire.PEER, "Connect"), sent)

    async def _stream(self, address: str, path: str, frames: list[bytes]) -> None:
        async with grpc.aio.insecure_channel(address, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
            call: Any = channel.stream_stream(path, request_serializer=_IDENTITY, response_deserializer=_IDENTITY)()
            with suppress(grpc.RpcError, asyncio.InvalidStateError, TimeoutError):
                async with asyncio.timeout(CALL_TIMEOUT_S):
                    for frame in frames:
                        await call.write(frame)
                        self.sent[path] += 1
                    await call.done_writing()
                    while await call.read() is not grpc.aio.EOF:
                        pass
            call.cancel()

    async def call(self, address: str, service: str, methods: list[str], count: int) -> None:
        """Call random methods with malformed requests."""
        async with grpc.aio.insecure_channel(address, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
            for _ in range(count):
                path = wire.method_path(service, self.random.choice(methods))
                make = channel.unary_stream if path.endswith("FetchSnapshot") else channel.unary_unary
                call: Any = make(path, request_serializer=_IDENTITY, response_deserializer=_IDENTITY)(
                    self.frame(), timeout=CALL_TIMEOUT_S
                )
                self.sent[path] += 1
                with suppress(grpc.RpcError, asyncio.CancelledError):
                    await (call.read() if path.endswith("FetchSnapshot") else call)
                call.cancel()

    async def call_as_etcd(self, address: str, count: int) -> None:
        """Send mutated etcd requests as gRPC and as JSON. Deletes are left out: they could remove the checked key."""
        known = {
            "KV/Put": "kv/put",
            "KV/Range": "kv/range",
            "Lease/LeaseGrant": "lease/grant",
            "Lease/LeaseTimeToLive": "lease/timetolive",
        }
        async with Channel(address) as channel:
            while count:
                sample = next(iter(self.requests))
                method = sample.path.removeprefix("/etcdserverpb.")
                if method not in known:
                    continue
                count -= 1
                self.sent["etcd API"] += 1
                with suppress(RpcError):
                    data = self.mutated(sample.request.SerializeToString())
                    await channel.unary(sample.path, data, timeout_s=CALL_TIMEOUT_S)
                body = self.mutated(json.write(sample.request))
                head = f"POST /v3/{known[method]} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n"
                await self._send(address, head.encode() + body)

    async def raw(self, address: str, count: int) -> None:
        """Send random bytes on plain TCP connections."""
        for _ in range(count):
            await self._send(address, self.random.choice(PREFIXES) + self.noise())

    async def _send(self, address: str, data: bytes) -> None:
        host, _, port = address.rpartition(":")
        with suppress(OSError, TimeoutError):
            async with asyncio.timeout(CALL_TIMEOUT_S):
                reader, writer = await asyncio.open_connection(host, int(port))
                try:
                    writer.write(data)
                    self.sent["bare connection"] += 1
                    with suppress(OSError):
                        await writer.drain()
                        writer.write_eof()
                        await reader.read(1 << 16)
                finally:
                    writer.transport.abort()

    async def send_random(self) -> None:
        """Send one random kind of input to a random replica."""
        target = self.random.choice(self.targets)
        chosen = self.random.random()
        if chosen < 0.45:
            await self.attach(target.client, [self.client_frame() for _ in range(FRAMES_PER_STREAM)])
        elif chosen < 0.85:
            await self.connect(target.peer, target.replica, [self.peer_frame() for _ in range(FRAMES_PER_STREAM)])
        elif chosen < 0.90:
            methods = ["Status", "Digest", "MeasureLinks", "InjectFaults", "ReplaceMember", "Nonsense"]
            await self.call(target.client, wire.ADMIN, methods, 5)
        elif chosen < 0.92:
            await self.call_as_etcd(target.client, 10)
        elif chosen < 0.95:
            await self.call(target.peer, wire.PEER, ["FetchSnapshot", "Nonsense"], 5)
        else:
            await self.raw(self.random.choice([target.client, target.peer, target.metrics]), 5)


async def fuzz(cluster: Cluster, inputs: int, seed: int, report: Callable[[str], None]) -> Counter[str]:
    """Send at least ``inputs`` inputs. Raises `AssertionError` if a replica fails."""
    fuzzer = Fuzzer(cluster, seed)
    processes = {each.replica: each.process for each in fuzzer.targets}
    endpoints = ",".join(each.client for each in fuzzer.targets)
    early: dict[int, int] = {}
    async with connect_async(endpoints, timeout_s=60.0) as store:
        served = 0
        began = time.monotonic()
        while (sent := fuzzer.sent.total()) < inputs:
            sends: list[Awaitable[Any]] = [fuzzer.send_random() for _ in range(CONCURRENT)]
            served += 1
            await asyncio.gather(*sends, store.put("served", str(served)))
            if not early and fuzzer.sent.total() >= inputs / 5:
                early = {replica: resident_bytes(process) for replica, process in processes.items()}
            if served % 50 == 0:
                report(f"{sent} inputs, {sent / (time.monotonic() - began):.0f} a second")
        found = await store.get("served")
        assert found is not None
        assert found.value == str(served).encode()
    for target in fuzzer.targets:
        name, process = f"replica {target.replica}", processes[target.replica]
        lines = cluster.log_tail(target.replica, 100_000)
        failures = [line for line in lines if any(sign in line for sign in FAILURES) and "[DecodeError]" not in line]
        assert not failures, f"{name} logged: {lines[lines.index(failures[0]) :][:40]}"
        (status,) = [each for each in cluster.status() if each.replica == target.replica]
        assert status.running, f"{name} is gone: {lines[-3:]}"
        assert cluster.layout.replica(target.replica).process == process
        growth = resident_bytes(process) - early[target.replica]
        report(f"{name}: {early[target.replica] >> 20} MiB after a fifth, {growth / (1 << 20):+.1f} MiB since")
        assert growth < GROWTH_BYTES_MAX, f"{name} holds {growth >> 20} MiB more than after the first fifth"
    return fuzzer.sent


def resident_bytes(process: int) -> int:
    """Return the resident memory of a process in bytes."""
    return psutil.Process(process).memory_info().rss


def fuzz_new_cluster(directory: Path, inputs: int, seed: int, report: Callable[[str], None]) -> Counter[str]:
    """Start a cluster, fuzz it, and stop it."""
    cluster = Cluster.create(directory, replicas=3, base_port=0, metrics=True, node=NODE)
    try:
        cluster.up()
        cluster.stop(3)
        return asyncio.run(fuzz(cluster, inputs, seed, report))
    finally:
        cluster.down(timeout_s=5.0)


def _report(line: str) -> None:
    sys.stderr.write(f"{line}\n")


def main() -> int:
    """Run the program."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description="Malformed input on every port.")
    parser.add_argument("--inputs", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        sent = fuzz_new_cluster(Path(directory) / "cluster", arguments.inputs, arguments.seed, _report)
    for where, count in sorted(sent.items()):
        sys.stdout.write(f"{count:8d}  {where}\n")
    sys.stdout.write(f"{sent.total():8d}  inputs with seed {arguments.seed}: no replica failed\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
