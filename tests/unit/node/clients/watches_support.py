"""The helpers that `test_watches` shares with other tests."""

import asyncio
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

import replica.node.clients.watches
from replica.kv.memory import MemoryStore
from replica.kv.operations import Put, WatchBatch, prefix_end
from replica.node.clients.stream import ClientStream
from replica.node.clients.watches import PROGRESS_S, Watches
from replica.node.config import Limits
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire
from tests.unit.kv.support import Replica

_decode = msgspec.msgpack.Decoder(list[WatchBatch]).decode


class Stream:
    """A client stream, and the updates that its watches received."""

    def __init__(self, fixture: "WatchFixture") -> None:
        self._fixture = fixture
        self.client_stream = ClientStream(fixture.limits.frame_bytes_max, None, fixture.watches.updates_taken)
        self.updates: dict[int, list[Any]] = {}
        self.frames = 0

    def watch(self, id_: int, prefix: bytes = b"", **fields: Any) -> None:
        request = wire.Watch(id=id_, first=prefix, last=prefix_end(prefix), **fields)
        self._fixture.watches.open(self.client_stream, request)

    async def take(self) -> None:
        """Read all queued updates."""
        await run_callbacks()
        while self.client_stream.watch_bytes:
            frame = await self.client_stream.next_frame()
            assert frame is not None
            self.frames += 1
            for update in frame.watch_news:
                for id_ in update.ids:
                    self.updates.setdefault(id_, []).append(self._read(update))
            await run_callbacks()

    def _read(self, update: wire.WatchNews) -> Any:
        match update.WhichOneof("content"):
            case "started":
                return ("started", update.started)
            case "progress":
                return ("progress", update.progress)
            case "ended":
                return ("ended", wire.Code.Name(update.ended.code), update.ended.revision)
            case _:
                return [(batch.revision, [event.key for event in batch.events]) for batch in _decode(update.batches)]

    def events(self, id_: int) -> list[tuple[int, list[bytes]]]:
        """Return the event batches that a watch received."""
        return [batch for each in self.updates.get(id_, []) if isinstance(each, list) for batch in each]

    def ends(self, id_: int) -> list[tuple[str, int]]:
        return [each[1:] for each in self.updates.get(id_, []) if each[0] == "ended"]


async def run_callbacks() -> None:
    """Run the pending event loop callbacks, and those that they schedule."""
    for _ in range(20):
        await asyncio.sleep(0)


class WatchFixture:
    def __init__(self, *, progress_s: float = PROGRESS_S, **limits: Any) -> None:
        self.replica = Replica(MemoryStore())
        self.limits = Limits(**limits)
        self.metrics = NodeMetrics()
        self.refusal: tuple[wire.Code, str] | None = None
        self.watches = Watches(
            lambda: self.replica.machine.history,
            lambda: self.refusal,
            limits=self.limits,
            lag=Mock(),
            metrics=self.metrics,
            progress_s=progress_s,
        )

    def do(self, *operations: Any) -> None:
        self.replica.do(*operations)
        if self.watches.count:
            self.watches.applied()

    def puts(self, *keys: bytes) -> None:
        self.do(*[Put(key, b"value") for key in keys])


@pytest.fixture(autouse=True)
def no_broadcast_delay(monkeypatch):
    """Disable the delay between broadcasts, unless a test sets it."""
    monkeypatch.setattr(replica.node.clients.watches, "SEND_COST_S", 0.0)
