"""Counts the consensus rounds and requests of calls on a real store, and makes its nearest replica lag.

    meter = Meter()
    store = meter.attach(connect_async(url))    # or a blocking `Store`
    with meter.measure() as cost:
        ...
    assert cost.rounds == 1

Requests run in lockstep, so the counts do not depend on time. They are held until the callers can do nothing more, and
then sent and answered together. Those that need no quorum go first, as if a round took infinitely longer. The opening
and closing of the client's session are not counted. Work that runs on a timer is, so call `stop_timers` first.
"""

import asyncio
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

import msgspec

from replica.client import Store
from replica.kv.operations import Got, Ranged
from synod.metadata.index import engine
from synod.metadata.metrics import sweeper
from synod.metadata.tracking.processes import owner

IDLE_ITERATIONS = 24
"""Event loop iterations without a new request, after which every caller is taken to be waiting."""

_sending = ContextVar("sending", default=False)


def stop_timers(monkeypatch):
    """Stop periodic uploads, sweeps, and index updates and warm-ups. A meter would charge them to the running call."""
    for module, interval in ((owner, "UPLOAD_EVERY_S"), (sweeper, "CHECK_EVERY_S"), (engine, "UPKEEP_INTERVAL_S")):
        monkeypatch.setattr(module, interval, 3600)


@dataclass
class Cost:
    rounds: int = 0
    """Sequential consensus rounds: writes, and linearizable reads of the newest revision."""
    writes: int = 0
    """Those of the rounds that include a write."""
    trips: int = 0
    """Sequential requests of any kind: the round trips of a client that is far from every replica."""
    requests: int = 0
    records: int = 0
    """Key-value items that reads returned."""
    bytes: int = 0
    """The encoded size of the requests and their results."""
    written: list[Any] = field(default_factory=list, repr=False)
    """The operations that were executed."""
    log: list[str] = field(default_factory=list)
    """One line for each trip, to explain a failure."""


class _Request(NamedTuple):
    method: str
    operation: Any
    send: Any
    needs_round: bool
    future: asyncio.Future


class Meter:
    """Counts for the stores that are attached to it."""

    def __init__(self, *, stale=False):
        self.stale = stale
        """Nearby reads are as old as allowed: at the newest revision that the attached stores have seen."""
        self.seen = 0
        self.bypassed = False
        self.cost = Cost()

    def attach(self, store):
        """Route the requests of an `AsyncStore` or a `Store` through this meter, and return the store."""
        target = store._runner.start().store if isinstance(store, Store) else store
        lockstep = _Lockstep(self, target.read)
        for method in ("read", "read_nearby", "execute", "put"):
            setattr(target, method, partial(lockstep.submit, method, getattr(target, method)))
        return store

    @contextmanager
    def measure(self):
        """Yield the `Cost` of the block."""
        self.cost = Cost()
        try:
            yield self.cost
        finally:
            self.cost = Cost()

    @contextmanager
    def elsewhere(self):
        """Treat the block's requests as another client's: they are not counted, and a stale replica misses them."""
        before, self.bypassed = self.bypassed, True
        try:
            yield
        finally:
            self.bypassed = before


class _Lockstep:
    """The held requests of one store."""

    def __init__(self, meter, read):
        self._meter, self._read = meter, read
        self._held = []
        self._task = None

    def submit(self, method, original, operation, *arguments, **options):
        send = partial(original, operation, *arguments, **options)
        if self._meter.bypassed or _sending.get():  # the latter if one method of the store calls another
            return send()
        local = getattr(operation, "revision", 0) or options.get("consistency") == "stale"
        needs_round = method != "read_nearby" and not (method == "read" and local)
        future = asyncio.get_running_loop().create_future()
        self._held.append(_Request(method, operation, send, needs_round, future))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run())
        return future

    async def _run(self):
        _sending.set(True)
        while self._held:
            await self._until_idle()
            needs_round = all(request.needs_round for request in self._held)
            batch = [request for request in self._held if request.needs_round == needs_round]
            self._held = [request for request in self._held if request.needs_round != needs_round]
            cost = self._meter.cost
            cost.rounds += needs_round
            cost.writes += any(request.method in {"execute", "put"} for request in batch)
            cost.written += [request.operation for request in batch if request.method == "execute"]
            cost.trips += 1
            cost.requests += len(batch)
            cost.log.append(f"{'round' if needs_round else 'local'} of {len(batch)}: {batch[-1].operation!r:.100}")
            results = await asyncio.gather(*map(self._send, batch), return_exceptions=True)
            for request, result in zip(batch, results, strict=True):
                cost.records += _records(result)
                cost.bytes += len(msgspec.msgpack.encode((request.operation, result), enc_hook=repr))
                if not request.future.done():
                    failed = isinstance(result, BaseException)
                    (request.future.set_exception if failed else request.future.set_result)(result)

    async def _until_idle(self):
        count = 0
        while count != len(self._held):
            count = len(self._held)
            for _ in range(IDLE_ITERATIONS):
                await asyncio.sleep(0)

    async def _send(self, request):
        meter, operation = self._meter, request.operation
        if meter.stale and meter.seen and not request.needs_round:
            revision = operation.revision or meter.seen
            result = await self._read(msgspec.structs.replace(operation, revision=revision))
            result = msgspec.structs.replace(result, revision=max(revision, meter.seen))
        else:
            result = await request.send()
        meter.seen = max(meter.seen, result.revision)
        return result


def _records(result):
    if isinstance(result, Got):
        return int(result.item is not None)
    return len(result.items) if isinstance(result, Ranged) else 0
