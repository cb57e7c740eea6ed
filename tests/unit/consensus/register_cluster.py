"""A scripted in-memory cluster for the register protocols (ABD, Dynamo), with manual message delivery."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from replica.consensus.abd.messages import Register, Stamp
from replica.consensus.interface import (
    Command,
    Configuration,
    Context,
    Effects,
    Event,
    Footprint,
    Member,
    Message,
    Persisted,
    Proposed,
    ProtocolSpec,
    Put,
    Received,
    Record,
    TimerFired,
    validate_configuration,
)
from replica.kv import operations as kv
from replica.kv.batches import decode_results, encode_operations, footprint, pack_payload
from replica.kv.objects import PlainRegisters


class Site:
    """One replica, its disk, and the replies to its clients."""

    def __init__(self, cluster: Cluster, replica: int, *, voting: bool = True) -> None:
        self.cluster = cluster
        self.replica = replica
        self.voting = voting
        self.disk: dict[bytes, Record] = {}
        self.waiting: deque[tuple[int, tuple[Any, ...]]] = deque()
        self.gated: list[tuple[int, tuple[int, ...], Message]] = []
        self.durable = 0
        self.syncs = True
        self.incarnation = 0
        self.answers: list[Any] = []
        self.rejections: list[Any] = []
        self.now = 0.0
        self.start()

    def start(self) -> None:
        """Start, or restart with only the synced writes."""
        self.incarnation += 1
        self.waiting.clear()
        self.gated.clear()
        self.durable = 0
        context = Context(
            replica=self.replica,
            configuration=self.cluster.configuration,
            stable=self,
            randomness=random.Random(0),
            incarnation=self.incarnation,
            applied={},
            voting=self.voting,
            registers=PlainRegisters(),
        )
        options = validate_configuration(self.cluster.spec, self.cluster.configuration)
        self.protocol = self.cluster.spec.create(context, options)
        self.execute(self.protocol.start(self.now))

    def get(self, table: str, key: bytes) -> Record | None:
        return self.disk.get(key)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        for key in sorted(key for key in self.disk if first <= key < last):
            yield key, self.disk[key]

    def step(self, *events: Event) -> None:
        self.execute(self.protocol.step(self.now, events))
        self.protocol.check()

    def execute(self, effects: Effects) -> None:
        for send in effects.sends:
            if send.after <= self.durable:
                self.cluster.post(self.replica, send.to, send.message)
            else:
                self.gated.append((send.after, send.to, send.message))
        for persist in effects.persists:
            self.waiting.append((persist.ticket, persist.writes))
        self.answers.extend(effects.answers)
        self.rejections.extend(effects.rejections)
        if self.syncs:
            self.sync()

    def sync(self) -> None:
        """Make all writes so far durable."""
        while self.waiting:
            ticket, writes = self.waiting.popleft()
            for write in writes:
                if isinstance(write, Put):
                    self.disk[write.key] = write.record
                else:
                    for key in [key for key in self.disk if write.first <= key < write.last]:
                        del self.disk[key]
            self.durable = ticket
            released = [each for each in self.gated if each[0] <= ticket]
            self.gated = [each for each in self.gated if each[0] > ticket]
            for _, to, message in released:
                self.cluster.post(self.replica, to, message)
            self.step(Persisted(ticket))

    def ask(self, operation: kv.AnyOperation) -> None:
        """Submit a client operation."""
        self.step(Proposed((self.cluster.command(operation),)))

    def wait(self, seconds: float) -> None:
        """Advance the clock and fire the timer."""
        self.now += seconds
        self.step(TimerFired("repeat"))

    def stamp(self, key: bytes) -> Stamp | None:
        register = self.disk.get(key)
        assert register is None or isinstance(register, Register)
        return None if register is None else register.stamp

    @property
    def values(self) -> list[bytes | None]:
        """Return the values that this replica's clients have read, in order."""
        results = [decode_results(answer.results, 1)[0] for answer in self.answers]
        return [None if result.item is None else result.item.value for result in results if isinstance(result, kv.Got)]

    @property
    def written(self) -> int:
        """Return the number of acknowledged writes."""
        return sum(isinstance(decode_results(each.results, 1)[0], kv.Written) for each in self.answers)


class Cluster:
    """Replicas whose messages are queued until the test delivers them."""

    def __init__(self, spec: ProtocolSpec, count: int = 3, **options: Any) -> None:
        self.spec = spec
        self.configuration = Configuration(
            epoch=1, members=tuple(Member(each) for each in range(1, count + 1)), protocol=spec.name, options=options
        )
        self.wire: deque[tuple[int, int, Message]] = deque()
        self.cut: set[int] = set()
        self.sequence = 0
        self.sites = {replica: Site(self, replica) for replica in range(1, count + 1)}

    def __getitem__(self, replica: int) -> Site:
        return self.sites[replica]

    def command(self, operation: kv.AnyOperation) -> Command:
        """Wrap a client operation in a command."""
        self.sequence += 1
        payload = pack_payload(0, encode_operations([operation]))
        return Command(payload, 1, self.sequence, 1, Footprint(*footprint([operation])))

    def post(self, sender: int, to: tuple[int, ...], message: Message) -> None:
        self.wire.extend((sender, each, message) for each in to)

    def deliver(self, chosen: Callable[[int, int, Message], bool] = lambda *_: True) -> int:
        """Deliver the queued messages that ``chosen`` selects, and keep the rest."""
        batch, self.wire = self.wire, deque()
        delivered = 0
        for sender, to, message in batch:
            if sender in self.cut or to in self.cut:
                continue
            if not chosen(sender, to, message):
                self.wire.append((sender, to, message))
                continue
            delivered += 1
            self.sites[to].step(Received(sender, message))
        return delivered

    def deliver_all(self) -> None:
        """Deliver messages until none is left."""
        while self.deliver():
            pass


def put(value: bytes, key: bytes = b"k") -> kv.Put:
    return kv.Put(key, value)


GET = kv.Get(b"k")
