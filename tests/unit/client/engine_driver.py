"""Test harness that drives a session engine without a network."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from replica.client.errors import SynodError
from replica.client.session.batching import LINGER_S
from replica.client.session.engine import SessionEngine
from replica.client.transport.reconnect import Reconnect
from replica.kv.batches import encode_results
from replica.kv.operations import AnyResult, Failed, Failure, Get, Got, KeyValue, Put, Written
from replica.wire.typed import (
    WIRE_VERSION,
    ClientFrame,
    Closing,
    Limits,
    ReadResult,
    Rejection,
    RunResult,
    ServerFrame,
)


class Driver:
    """An engine with a fake clock and the outcomes of its operations. Tokens are names: ``w1``, ``w2``, ``r1``."""

    def __init__(self, **options) -> None:
        nonces = itertools.count(1)
        self.abandoned: set[str] = set()
        self.engine: SessionEngine[str] = SessionEngine(
            nonce=lambda: b"nonce-%d" % next(nonces),
            jitter=lambda: 0.5,
            abandoned=lambda token: token in self.abandoned,
            **options,
        )
        self.now = 100.0
        self.outcomes: dict[str, Any] = {}
        self._numbers = itertools.count(1)

    # --- the caller

    def put(self, count: int = 1, *, timeout_s: float = 10.0, value: bytes = b"v") -> list[str]:
        tokens = []
        for _ in range(count):
            token = f"w{next(self._numbers)}"
            self.engine.tick(self.now)
            self.engine.writes.add(Put(token.encode(), value), token, timeout_s)
            tokens.append(token)
        return tokens

    def get(self, count: int = 1, *, timeout_s: float = 10.0, consistency: int = 0) -> list[str]:
        tokens = []
        for _ in range(count):
            token = f"r{next(self._numbers)}"
            self.engine.tick(self.now)
            self.engine.reads.add(Get(b"key"), token, timeout_s, consistency)
            tokens.append(token)
        return tokens

    # --- the stream

    def attach(self, *, session: int = 7, **welcome) -> bytes:
        """Open a stream and complete the handshake; return the hello's nonce."""
        hello = self.engine.begin_attach(self.now)
        granted = hello.session or (session if hello.nonce else 0)
        facts = {"exactly_once": True, "replica": 1} | welcome
        self.receive(welcome=ServerFrame.Welcome(wire_version=WIRE_VERSION, session=granted, **facts))
        return hello.nonce

    def lose_stream(self) -> None:
        self.engine.detached("the stream broke")
        self._collect()

    def sent(self) -> ClientFrame | None:
        frame = self.engine.next_frame(self.now)
        self._collect()
        return frame

    def frame(self) -> ClientFrame:
        """Return the next frame, which must exist."""
        frame = self.sent()
        assert frame is not None
        return frame

    def send_after_linger(self) -> ClientFrame:
        """Return the frame that is sent once the linger time has passed."""
        assert self.sent() is None
        self.now += LINGER_S
        return self.frame()

    def reconnect(self) -> Reconnect:
        """Return the pending reconnect request, which must exist."""
        reconnect = self.engine.take_reconnect()
        assert reconnect is not None
        return reconnect

    def sent_batches(self) -> list[tuple[int, int]]:
        """Return (first sequence, count) of every write batch that is sent now."""
        runs: list[tuple[int, int]] = []
        while (frame := self.sent()) is not None:
            runs += [(run.first_sequence, run.count) for run in frame.runs]
        return runs

    # --- the replica

    def receive(self, **parts) -> None:
        self.engine.received(ServerFrame(**parts), self.now)
        self._collect()

    def answer(self, first: int, count: int = 1, results: Iterable[AnyResult] | None = None) -> None:
        chosen = list(results) if results is not None else [Written(first + offset) for offset in range(count)]
        self.receive(results=[RunResult(first_sequence=first, count=count, results=encode_results(chosen))])

    def answer_read(self, number: int, results: Iterable[AnyResult]) -> None:
        self.receive(read_results=[ReadResult(id=number, results=encode_results(list(results)))])

    def reject(self, first: int, count: int, code: Any, *, definite: bool = True, leader: str = "") -> None:
        self.receive(
            rejections=[
                Rejection(first_sequence=first, count=count, code=code, definite=definite, leader_address=leader)
            ]
        )

    def reject_read(self, number: int, code: Any, *, leader: str = "") -> None:
        self.receive(rejections=[Rejection(read_id=number, code=code, definite=True, leader_address=leader)])

    def close(self, code: Any) -> None:
        self.receive(closing=Closing(code=code, message="closing"))

    # --- time

    def pass_time(self, seconds: float) -> None:
        self.now += seconds
        self.engine.expire(self.now, "no replica answers")
        self._collect()

    def _collect(self) -> None:
        for tokens, outcome in self.engine.take_completed():
            each: Sequence[Any] = [outcome] * len(tokens) if isinstance(outcome, SynodError) else outcome
            for token, result in zip(tokens, each, strict=True):
                if token is None:
                    continue
                assert token not in self.outcomes, f"{token} was completed twice"
                self.outcomes[token] = result


def found(value: bytes = b"v") -> Got:
    return Got(1, KeyValue(b"key", value, 1, 1, 1))


def result_too_large() -> Failed:
    """Return the failure of a read whose result did not fit its batch's response."""
    return Failed(1, Failure.INVALID, "ask for less at once")


def operations_of(frame: ClientFrame) -> list[list]:
    """Return the frame's writes and reads as plain lists."""
    encoded = [run.operations for run in frame.runs] + [read.operations for read in frame.reads]
    return [msgspec.msgpack.decode(operations) for operations in encoded]


def limits(**stated: int) -> Limits:
    return Limits(**stated)
