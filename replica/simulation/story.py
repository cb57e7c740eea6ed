"""A manually driven cluster for scripted protocol tests ("stories"): propose, deliver, crash, campaign.

Each replica is a real `ProtocolDriver` with a dictionary as its disk. Nothing happens by itself: messages wait in
`wires` until `deliver_all`, writes become durable when the test lets the disk sync, and the test advances each
replica's clock. Messages and records pass through the protocol's codec.

Deliveries are compared across all replicas and incarnations, and every step is followed by `check`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from replica.consensus.codec import Codec
from replica.consensus.interface import (
    Command,
    Configuration,
    Event,
    Member,
    Message,
    Objects,
    Proposed,
    ProtocolSpec,
    Put,
    ReadRequested,
    Received,
    Reconfigure,
    Record,
    Reject,
    RejectRequest,
    Send,
    SnapshotUnavailable,
    SnapshotWish,
    Write,
    Yield,
)
from replica.consensus.multipaxos import PROTOCOL as MULTIPAXOS
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.kv.features import SUPPORTED_LEVEL

Table = dict[str, dict[bytes, bytes]]


class DiskReader:
    """A `Stable` view of a disk, including unsynced writes."""

    def __init__(self, disk: Disk, codec: Codec) -> None:
        self._disk = disk
        self._codec = codec

    def get(self, table: str, key: bytes) -> Record | None:
        """Return the record, or None."""
        data = self._disk.view.get(table, {}).get(key)
        return None if data is None else self._codec.decode_record(table, data)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        """Yield the records in a half-open range, ascending."""
        rows = self._disk.view.get(table, {})
        for key in sorted(key for key in rows if first <= key < last):
            yield key, self._codec.decode_record(table, rows[key])


class Disk:
    """Groups of writes: visible at once, durable when synced, lost in a crash if they were not."""

    def __init__(self) -> None:
        self.durable: Table = {}
        self.view: Table = {}
        self.unsynced: list[tuple[int, list[Write]]] = []
        self.encode: Callable[[Record], bytes] = lambda record: b""

    def write(self, group: int, writes: list[Write]) -> None:
        """Queue a write group."""
        self.unsynced.append((group, writes))
        self._apply(self.view, writes)

    def sync(self) -> int:
        """Make everything durable and return the last group, or 0."""
        last = 0
        for group, writes in self.unsynced:
            self._apply(self.durable, writes)
            last = group
        self.unsynced = []
        return last

    def crash(self, keep: int) -> None:
        """Lose all but the first ``keep`` unsynced groups."""
        for _, writes in self.unsynced[:keep]:
            self._apply(self.durable, writes)
        self.unsynced = []
        self.view = {table: dict(rows) for table, rows in self.durable.items()}

    def _apply(self, tables: Table, writes: list[Write]) -> None:
        for write in writes:
            rows = tables.setdefault(write.table, {})
            if isinstance(write, Put):
                rows[write.key] = self.encode(write.record)
            else:
                for key in [key for key in rows if write.first <= key < write.last]:
                    del rows[key]


class FixedRandomness:
    """Randomness that always draws the same point of an interval."""

    def __init__(self, fraction: float) -> None:
        self.fraction = fraction

    def random(self) -> float:
        """Return the fraction."""
        return self.fraction

    def uniform(self, a: float, b: float, /) -> float:
        """Return the point at that fraction of the interval."""
        return a + (b - a) * self.fraction

    def randrange(self, start: int, stop: int, /) -> int:
        """Return the integer at that fraction of the range."""
        return start + int((stop - start) * self.fraction)


class Replica:
    """One replica. Its disk and state survive a crash; its driver does not."""

    def __init__(self, story: Story, replica: int, manifest: SnapshotManifest, voting: bool) -> None:
        self.story = story
        self.id = replica
        self.disk = Disk()
        self.manifest = manifest
        self.voting = voting
        self.incarnation = 0
        self.clock = 0.0
        self.applied = 0
        self.state: dict[int, tuple[Command, ...]] = {}
        self.running_driver: ProtocolDriver | None = None
        self.syncs = True
        """If True the disk syncs after each step; otherwise only on `sync`."""
        self.granted: dict[int, int] = {}
        self.rejections: list[Reject] = []
        self.refused_reads: list[RejectRequest] = []
        self.snapshot_requests: list[SnapshotWish] = []
        self.objects: Objects | None = None
        """The state by object, for protocols that ask for it."""
        self.log: list[bytes] = []
        """Payloads in the order of delivery, since the replica was made."""

    @property
    def up(self) -> bool:
        """Whether the process runs."""
        return self.running_driver is not None

    @property
    def snapshot(self) -> int:
        """What the durable snapshot covers."""
        assert isinstance(self.manifest.frontier, int)
        return self.manifest.frontier

    @property
    def inner(self) -> Any:
        """The protocol object, for tests that look inside."""
        return self.driver.protocol

    @property
    def driver(self) -> ProtocolDriver:
        """The driver of the running process."""
        assert self.running_driver is not None, f"replica {self.id} is down"
        return self.running_driver

    def start(self) -> None:
        """Start a new process, which recovers from the disk."""
        self.incarnation += 1
        spec = self.story.spec
        codec = Codec(spec)
        self.disk.encode = codec.encode
        self.running_driver = ProtocolDriver(
            lambda name: spec,
            replica=self.id,
            manifest=self.manifest,
            stable=lambda _: DiskReader(self.disk, codec),
            randomness=self.story.randomness(self.id),
            incarnation=self.incarnation,
            applied=self.applied,
            voting=self.voting,
            objects=self.objects,
            feature_level=lambda: self.story.feature_level,
        )
        self.execute(self.driver.start(self.clock))

    def crash(self, *, keep_writes: int = 0, state_survives: bool = True) -> None:
        """Stop, losing all but `keep_writes` unsynced groups and, in a machine crash, the state."""
        self.disk.crash(keep_writes)
        self.running_driver = None
        if not state_survives:
            self.applied = self.snapshot

    def step(self, *events: Event) -> None:
        """Step the protocol with the events, and with the timers that are due at `clock`."""
        if self.up:
            self.execute(self.driver.step(self.clock, list(events)))

    def execute(self, result: StepResult) -> None:
        """Check the protocol, and execute the effects of a step."""
        self.driver.protocol.check()
        for send in result.sends:
            self.story.post(self.id, send)
        if result.group:
            self.disk.write(result.group, result.writes)
        for delivery in result.deliveries:
            assert delivery.position == self.applied + 1, f"{delivery.position} follows {self.applied}"
            self.applied = delivery.position
            self.state[delivery.position] = delivery.commands
            self.log.extend(command.payload for command in delivery.commands)
            self.story.check_agreement(self.id, delivery.position, delivery.commands)
        for grant in result.reads:
            assert isinstance(grant.frontier, int)
            self.granted[grant.token] = grant.frontier
        self.rejections.extend(result.rejections)
        self.refused_reads.extend(result.refused_reads)
        if result.snapshot_request is not None:
            self.snapshot_requests.append(result.snapshot_request)
        if self.syncs:
            self.sync()

    def sync(self) -> None:
        """Sync the disk and report it to the driver."""
        group = self.disk.sync()
        if group and self.up:
            self.execute(self.driver.durable(self.clock, group))

    # Client and operator requests.

    def propose(self, *payloads: bytes) -> None:
        """Submit a command for each payload."""
        self.step(Proposed(tuple(Command(payload) for payload in payloads)))

    def read(self, token: int) -> None:
        """Request a linearizable read. `granted` gets its position under ``token``."""
        self.step(ReadRequested(token))

    def yields(self, successor: int | None = None) -> None:
        """Ask the replica to transfer its leadership."""
        self.step(Yield(successor))

    def reconfigure(self, token: int, configuration: Configuration) -> None:
        """Ask the replica to end the epoch."""
        self.step(Reconfigure(token, configuration))

    # Snapshots.

    def take_snapshot(self) -> None:
        """Take a local snapshot that is durable at once."""
        self._switch(self.driver.manifest_at(self.applied, f"at-{self.applied}"), False)

    def install_from(self, peer: Replica) -> bool:
        """Install the peer's current state. Return False, doing nothing, if it is not ahead."""
        # Pending writes may trigger deliveries that advance the state.
        while self.disk.unsynced:
            self.sync()
        if peer.applied <= self.applied:
            return False
        self.state = dict(peer.state)
        self.applied = peer.applied
        self._switch(peer.driver.manifest_at(peer.applied, f"of-{peer.id}"), True)
        return True

    def snapshot_unavailable(self, peer: int) -> None:
        """Report that the peer cannot send the requested snapshot."""
        self.step(SnapshotUnavailable(peer))

    def next_epoch(self) -> None:
        """Switch after a seal."""
        manifest = self.driver.manifest_after_seal("sealed")
        assert isinstance(manifest.frontier, int)
        self.applied = manifest.frontier
        self._switch(manifest, False)

    def _switch(self, manifest: SnapshotManifest, installed: bool) -> None:
        while self.disk.unsynced:
            self.sync()
        self.disk.write(0, self.driver.manifest_writes(manifest)[1:])
        self.disk.sync()
        self.manifest = manifest
        self.execute(self.driver.switch(self.clock, manifest, installed=installed))

    def leads(self) -> bool:
        """Return True if the replica is up and takes itself for the leader."""
        return self.up and self.driver.status().role == "leader"


class Story:
    """A cluster of replicas 1 to n."""

    def __init__(
        self,
        n: int = 3,
        *,
        spec: ProtocolSpec = MULTIPAXOS,
        options: dict[str, int | float | str | bool] | None = None,
        zones: Iterable[str] = (),
        regions: Iterable[str] = (),
        voting: bool = True,
        seed: int | None = None,
        replica_type: type[Replica] = Replica,
        feature_level: int = SUPPORTED_LEVEL,
    ) -> None:
        names = [*zones] or [""] * n
        placement = [*regions] or [""] * n
        members = tuple(Member(index + 1, region=placement[index], zone=names[index]) for index in range(n))
        self.spec = spec
        self.codec = Codec(spec)
        self.seed = seed
        self.feature_level = feature_level
        self.configuration = Configuration(1, members, spec.name, options or {})
        self.wires: list[tuple[int, int, int, bytes]] = []
        """Messages in flight: (sender, recipient, epoch, bytes)."""
        self.cut: set[tuple[int, int]] = set()
        """Links that lose everything: (sender, recipient)."""
        self.lose: Callable[[int, int, Message], bool] = lambda sender, to, message: False
        """Selects further messages to drop."""
        self.decided: dict[int, tuple[Command, ...]] = {}
        self.replicas = {
            m.replica: replica_type(self, m.replica, SnapshotManifest(self.configuration), voting) for m in members
        }
        for replica in self.replicas.values():
            replica.start()

    def __getitem__(self, replica: int) -> Replica:
        return self.replicas[replica]

    def randomness(self, replica: int) -> FixedRandomness | random.Random:
        """Without a seed, election timeouts are about 0.75 s and grow with the id, so the candidate is known."""
        if self.seed is not None:
            return random.Random(f"{self.seed}-{replica}")
        return FixedRandomness(0.8 + 0.02 * replica)

    def check_agreement(self, replica: int, position: int, commands: tuple[Command, ...]) -> None:
        """Assert that all replicas deliver the same value in a slot."""
        known = self.decided.setdefault(position, commands)
        assert known == commands, f"replica {replica} delivers {commands} at {position}, where {known} was delivered"

    # The network.

    def post(self, sender: int, send: Send) -> None:
        """Put a message in flight to each of its recipients."""
        epoch = self.replicas[sender].driver.epoch
        data = self.codec.encode(send.message)
        self.wires.extend((sender, to, epoch, data) for to in send.to)

    def in_flight(self) -> list[tuple[int, int, Message]]:
        """Return the waiting messages as (sender, recipient, message). `deliver` and `drop` take their indexes."""
        return [(sender, to, self.codec.decode_message(data)) for sender, to, _, data in self.wires]

    def drop(self, index: int) -> None:
        """Lose one waiting message."""
        del self.wires[index]

    def deliver_all(self) -> None:
        """Deliver messages until none are left."""
        for _ in range(100_000):
            if not self.wires:
                return
            self.deliver(0)
        raise AssertionError("the replicas never stop sending")

    def deliver(self, index: int) -> None:
        """Deliver one message, unless its link is cut or its recipient is down."""
        sender, to, epoch, data = self.wires.pop(index)
        message = self.codec.decode_message(data)
        replica = self.replicas.get(to)
        if replica is None or not replica.up or replica.driver.epoch != epoch:
            return
        if (sender, to) in self.cut or self.lose(sender, to, message):
            return
        replica.step(Received(sender, message))

    def tap(self, kind: type[Message]) -> list[tuple[int, int, Any]]:
        """Record messages of one type from now on, as (sender, recipient, message)."""
        heard: list[tuple[int, int, Any]] = []

        def listen(sender: int, to: int, message: Message) -> bool:
            if isinstance(message, kind):
                heard.append((sender, to, message))
            return False

        self.lose = listen
        return heard

    def isolate(self, replica: int) -> None:
        """Cut all its links, both ways."""
        for other in self.replicas:
            if other != replica:
                self.cut |= {(replica, other), (other, replica)}

    def heal(self) -> None:
        """Restore all links."""
        self.cut.clear()

    # Time.

    def wait(self, seconds: float, *, only: Iterable[int] | None = None) -> None:
        """Advance time in small steps, firing timers and delivering messages."""
        chosen = [self.replicas[replica] for replica in (only or self.replicas)]
        step_s = min(0.01, seconds)
        for _ in range(max(1, round(seconds / step_s))):
            for replica in chosen:
                replica.clock += step_s
                if replica.up:
                    deadline = replica.driver.next_deadline()
                    if deadline is not None and deadline <= replica.clock:
                        replica.step()
            self.deliver_all()

    def elect(self, replica: int, *, accepting: bool = True) -> None:
        """Elect `replica`: all lose contact with the leader, and its clock runs ahead."""
        for other in self.replicas.values():
            other.clock += 0.41
        for _ in range(100):
            if self[replica].leads() and (not accepting or self[replica].driver.status().accepting):
                self.deliver_all()
                return
            self[replica].clock += 0.05
            self[replica].step()
            self.deliver_all()
        raise AssertionError(f"replica {replica} was not elected: {self[replica].driver.status()}")

    def leader(self) -> Replica | None:
        """The leader with the highest ballot."""
        leaders = [replica for replica in self.replicas.values() if replica.leads()]
        return max(
            leaders, key=lambda replica: tuple(map(int, replica.driver.status().ballot.split("."))), default=None
        )


def payloads(commands: Iterable[Command]) -> list[bytes]:
    """Return the payloads of the commands."""
    return [command.payload for command in commands]


def successor_of(configuration: Configuration, *replicas: int) -> Configuration:
    """The next epoch, with these members."""
    return replace(configuration, epoch=configuration.epoch + 1, members=tuple(Member(replica) for replica in replicas))
