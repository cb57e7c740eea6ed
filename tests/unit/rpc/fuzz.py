"""Seeded fuzzer for the gRPC engine: ``python -m tests.unit.rpc.fuzz --inputs 100000``.

An input is the byte stream of one connection, with mutated, truncated, repeated or random frames, delivered in chunks
of any size. For every input: no exception escapes, only whole frames are sent, each call ends at most once, and nothing
stays buffered after the connection is lost.
"""

from __future__ import annotations

import argparse
import random
import sys
import zlib

from replica.rpc import frames
from replica.rpc.frames import END_HEADERS, END_STREAM, PADDED, PREFACE, frame

from .endpoints import Echo, Endpoint, Recorder, data, headers, message, request

FRAMES_MAX = 40
CALLS = 3
"""The number of calls that a client under test starts."""

KINDS = 12
"""The ten frame types, plus two unknown ones."""

RESPONSE_HEADERS = ((":status", "200"), ("content-type", "application/grpc"))


class InputGenerator:
    """Generates valid traffic with a random rate of corruption."""

    def __init__(self, seed: int, *, client: bool) -> None:
        self.random = random.Random(seed)
        self.client = client
        """Whether the input is for a client."""
        self.corruption = self.random.choice([0.0, 0.02, 0.2])
        self.begun = 0
        """Calls so far."""

    def stream(self) -> int:
        """Return a stream identifier, usually of an open stream."""
        if self.random.random() < self.corruption:
            return self.random.choice([0, 2, 99, (1 << 31) - 1])
        return 2 * self.random.randrange(CALLS if self.client else max(1, self.begun)) + 1

    def payload(self) -> bytes:
        """Return the payload of a DATA frame."""
        rng = self.random
        body = rng.randbytes(int(rng.expovariate(1 / 50)))
        if rng.random() >= self.corruption:
            return message(body) * rng.randrange(1, 4)
        match rng.randrange(4):
            case 0:
                return body
            case 1:
                return message(zlib.compress(body), 1)
            case 2:
                return frames.MESSAGE_PREFIX.pack(rng.choice([0, 0, 1, 7]), rng.choice([0, 9, 1 << 22, 1 << 31]))
            case _:
                return message(body)[: rng.randrange(9)]

    def begin(self) -> bytes:
        """Return request or response headers."""
        rng = self.random
        if self.client:
            flags = rng.choice([0, 0, END_STREAM])
            return headers(
                self.stream(), *RESPONSE_HEADERS, *([("grpc-status", "0")] if flags else ()), flags=flags | END_HEADERS
            )
        self.begun += 1
        return request(2 * self.begun - 1, rng.choice([0, 0, 0, END_STREAM]) | END_HEADERS)

    def frame(self) -> bytes:
        """Return a frame, usually a valid one."""
        rng = self.random
        if rng.random() < self.corruption:
            flags = rng.choice([0, END_STREAM, PADDED, 0xFF, END_STREAM | END_HEADERS])
            return frame(rng.randrange(KINDS), flags, self.stream(), rng.randbytes(rng.choice([0, 4, 5, 8, 40])))
        match rng.randrange(12) if self.client or self.begun else 0:
            case 0 | 1 | 2:
                return self.begin()
            case 3 | 4 | 5 | 6:
                return data(self.stream(), self.payload(), rng.choice([0, 0, 0, END_STREAM]))
            case 7:
                size = rng.choice([0, 1, 100, 1 << 14, 1 << 20])
                return frames.settings({frames.INITIAL_WINDOW_SIZE: size})
            case 8 | 9:
                amount = frames.number(rng.choice([1, 10, 1000]))
                return frame(frames.WINDOW_UPDATE, 0, rng.choice([0, self.stream()]), amount)
            case 10:
                return frame(frames.RST_STREAM, 0, self.stream(), frames.number(rng.choice([0, 8, 77])))
            case _:
                return frame(frames.PING, rng.randrange(2), 0, rng.randbytes(8))

    def wire(self) -> bytes:
        """Return the whole input."""
        rng = self.random
        made = bytearray(b"" if self.client else PREFACE)
        made += frames.settings(rng.choice([{}, {frames.INITIAL_WINDOW_SIZE: 7}]))
        for _ in range(rng.randrange(FRAMES_MAX)):
            made += self.frame()
        if rng.random() < 0.1:
            made += frame(frames.GOAWAY, 0, 0, frames.number(rng.randrange(9)) + frames.number(0) + b"bye")
        while rng.random() < 5 * self.corruption:
            self.corruption /= 2
            at = rng.randrange(len(made))
            match rng.randrange(3):
                case 0:
                    made[at] = rng.randrange(256)
                case 1:
                    del made[at : at + rng.randrange(1, 9)]
                case _:
                    made[at:at] = rng.randbytes(rng.randrange(1, 9))
        return bytes(made)


def check_input(seed: int) -> None:
    """Feed one input to a connection and assert the invariants."""
    client = seed % 3 == 0
    generator = InputGenerator(seed, client=client)
    end = Endpoint(client=client, receiver=generator.random.choice([Echo, Recorder]))
    end.connection.open()
    receivers = end.receivers
    if client:
        for _ in range(CALLS):
            stream, receiver = end.call()
            receivers.append(receiver)
            stream.send(b"request")
            if generator.random.random() < 0.5:
                stream.half_close()
            if generator.random.random() < 0.2:
                stream.pause()
    wire, at = generator.wire(), 0
    while at < len(wire):
        size = generator.random.choice([1, 9, 100, 1 << 16])
        end.connection.receive(wire[at : at + size])
        at += size
    end.take()
    connection = end.connection
    connection.terminate("the input is over")
    for receiver in receivers:
        assert receiver.stream.done
        receiver.stream.cancel()
        endings = [event for event in receiver.events if event[0] == "ended"]
        assert len(endings) <= 1, receiver.events
        assert not endings or receiver.events[-1] is endings[0], receiver.events
    assert (connection.calls, connection.unsent, connection.buffered) == (0, 0, 0)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.unit.rpc.fuzz", description=__doc__.partition("\n")[0])
    parser.add_argument("--inputs", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    for seed in range(arguments.seed, arguments.seed + arguments.inputs):
        try:
            check_input(seed)
        except Exception as error:
            raise AssertionError(f"the engine failed on the input of seed {seed}") from error
    sys.stdout.write(f"{arguments.inputs:8d}  connections of the gRPC engine, from seed {arguments.seed}: passed\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
