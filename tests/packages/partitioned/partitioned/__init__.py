"""An example protocol plug-in in its own package: each key has a log with a fixed leader.

A key's owner is a hash of the key. The owner assigns each command the next position, makes it durable and sends it to
the other replicas; it is decided once a majority has it on disk. Other replicas forward commands to the owner. There
are no elections: while an owner is down its keys are unavailable, and the others are unaffected. Entries that a
snapshot covers are discarded. A replica that lacks them fetches the key's image (value and sessions) from the owner,
makes it durable and installs it.

It shows what a protocol that orders by object looks like, and that one needs no change to Synod: its entry point is in
``pyproject.toml``. `PartitionedOptions.bug_reuses_positions` sends a position before it is durable, which the test
suite must detect.
"""

from __future__ import annotations

from collections.abc import Sequence
from zlib import crc32

import msgspec

from replica.consensus.interface import (
    Capabilities,
    Command,
    Configuration,
    Context,
    Deliver,
    Discard,
    Effects,
    Event,
    Install,
    Message,
    Persist,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
    Put,
    Reason,
    Received,
    Record,
    Reject,
    Send,
    SnapshotTaken,
    Status,
    TimerFired,
    object_of,
)

TICK = "tick"
LOG = "log"
IMAGES = "images"
LAST = b"\xff" * 32
"""Sorts after every key of a table."""

Slot = tuple[str, int]


class Entry(Record, frozen=True, tag=1):
    name: str
    position: int
    command: Command


class Image(Record, frozen=True, tag=1):
    """An object as its owner exported it."""

    position: int
    image: bytes


class Append(Message, frozen=True, tag=1):
    entries: tuple[Entry, ...]


class Appended(Message, frozen=True, tag=2):
    slots: tuple[Slot, ...]


class Decided(Message, frozen=True, tag=4):
    """The decided position of each of the sender's objects. Sent repeatedly, since a restart forgets it."""

    frontier: dict[str, int]


class Forward(Message, frozen=True, tag=3):
    commands: tuple[Command, ...]


class Lacking(Message, frozen=True, tag=5):
    """The sender's positions in objects whose next entry it lacks."""

    frontier: dict[str, int]


class Handed(Message, frozen=True, tag=6):
    name: str
    position: int
    image: bytes


class PartitionedOptions(msgspec.Struct, frozen=True, kw_only=True):
    election_timeout_s: float = 0.5
    """There are no elections; the retransmission interval is derived from it."""
    resend_max: int = 256
    bug_reuses_positions: bool = False


def key_of(slot: Slot) -> bytes:
    return slot[1].to_bytes(8, "big") + slot[0].encode("latin-1")


def owner_of(name: str, replicas: tuple[int, ...]) -> int:
    """Return the replica that leads an object."""
    return replicas[crc32(name.encode()) % len(replicas)]


class Partitioned(Protocol):
    def __init__(self, context: Context, options: PartitionedOptions) -> None:
        self.me = context.replica
        self.replicas = context.configuration.replicas
        self.peers = tuple(each for each in self.replicas if each != self.me)
        self.majority = len(self.replicas) // 2 + 1
        self.options = options
        self.stable = context.stable
        self.delivered: dict[str, int] = dict(context.applied) if isinstance(context.applied, dict) else {}
        self.decided = dict(self.delivered)
        self.log: dict[Slot, Entry] = {}
        self.votes: dict[Slot, set[int]] = {}
        self.last: dict[str, int] = {}
        self.tickets: dict[int, tuple[Slot, ...]] = {}
        self.next_ticket = 1
        assert context.objects is not None
        self.objects = context.objects
        self.images: dict[int, list[tuple[str, Image]]] = {}
        """Images that are not yet durable, by ticket."""
        self.lacking: dict[str, int] = {}
        """The objects that were stuck at the last tick, and their positions."""
        self.forwarded: dict[tuple[int, int], tuple[int, Command]] = {}
        """Forwarded commands, until they are delivered here. A duplicate position still executes only once."""

    def start(self, now: float) -> Effects:
        effects = Effects()
        for _, record in self.stable.scan(LOG, b"", LAST):
            assert isinstance(record, Entry)
            slot = (record.name, record.position)
            self.log[slot] = record
            self.last[record.name] = max(record.position, self.last.get(record.name, 0))
            if self.owns(record.name):
                self.votes[slot] = {self.me}
        for key, record in self.stable.scan(IMAGES, b"", LAST):
            assert isinstance(record, Image)
            self.install(key.decode("latin-1"), record, effects)
        effects.timers[TICK] = now + self.options.election_timeout_s / 5
        self.advance(effects)
        return effects

    def install(self, name: str, image: Image, effects: Effects) -> None:
        """Install a durable image if it is ahead of the state."""
        if image.position > self.delivered.get(name, 0):
            effects.installs.append(Install(name, image.position, image.image))
            self.delivered[name] = image.position
            self.decided[name] = max(image.position, self.decided.get(name, 0))

    def owns(self, name: str) -> bool:
        return owner_of(name, self.replicas) == self.me

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        effects = Effects()
        for event in events:
            match event:
                case Proposed(commands):
                    self.propose(commands, effects)
                case Received(_, Forward(commands)):
                    self.propose(commands, effects)
                case Received(sender, Append(entries)):
                    fresh = tuple(entry for entry in entries if (entry.name, entry.position) not in self.log)
                    slots = tuple((entry.name, entry.position) for entry in entries)
                    if fresh:
                        self.write(fresh, effects)
                    effects.sends.append(Send((sender,), Appended(slots), self.next_ticket - 1))
                case Received(sender, Appended(slots)):
                    for slot in slots:
                        if slot in self.votes:
                            self.votes[slot].add(sender)
                case Received(_, Decided(frontier)):
                    for name, position in frontier.items():
                        self.decided[name] = max(position, self.decided.get(name, 0))
                case Persisted(ticket):
                    for name, image in self.images.pop(ticket, ()):
                        self.install(name, image, effects)
                    for slot in self.tickets.pop(ticket, ()):
                        if slot in self.votes:
                            self.votes[slot].add(self.me)
                case SnapshotTaken(frontier):
                    assert isinstance(frontier, dict)
                    self.discard(frontier, effects)
                case Received(sender, Lacking(frontier)):
                    for name, position in frontier.items():
                        reached, exported = self.objects.export(name)
                        if reached > position:
                            effects.sends.append(Send((sender,), Handed(name, reached, exported)))
                case Received(_, Handed(name, position, image)):
                    if position > self.delivered.get(name, 0):
                        self.keep(name, Image(position, image), effects)
                case TimerFired():
                    effects.timers[TICK] = now + self.options.election_timeout_s / 5
                    self.retransmit(effects)
                    self.request_images(effects)
                case _:
                    pass
        self.advance(effects)
        return effects

    def propose(self, commands: tuple[Command, ...], effects: Effects) -> None:
        entries = []
        for command in commands:
            touched = command.footprint
            assert touched is not None
            keys = {*touched.reads, *touched.writes}
            if len(keys) != 1 or touched.ranges or touched.written_ranges:
                effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
                continue
            name = object_of(keys.pop())
            if not self.owns(name):
                owner = owner_of(name, self.replicas)
                self.forwarded[command.session, command.sequence] = (owner, command)
                effects.sends.append(Send((owner,), Forward((command,))))
                continue
            position = max(self.last.get(name, 0), self.delivered.get(name, 0)) + 1
            self.last[name] = position
            self.votes[name, position] = set()
            entries.append(Entry(name, position, command))
        if entries:
            ticket = self.write(tuple(entries), effects)
            if self.peers:
                # A position must be durable before it is sent, or it could be reused after a crash.
                after = 0 if self.options.bug_reuses_positions else ticket
                effects.sends.append(Send(self.peers, Append(tuple(entries)), after))

    def discard(self, frontier: dict[str, int], effects: Effects) -> None:
        covered = [slot for slot in self.log if slot[1] <= frontier.get(slot[0], 0)]
        discards = []
        for slot in covered:
            del self.log[slot]
            self.votes.pop(slot, None)
            discards.append(Discard(LOG, key_of(slot), key_of(slot) + b"\x00"))
        for key, record in self.stable.scan(IMAGES, b"", LAST):
            assert isinstance(record, Image)
            if record.position <= frontier.get(key.decode("latin-1"), 0):
                discards.append(Discard(IMAGES, key, key + b"\x00"))
        if discards:
            effects.persists.append(Persist(self.next_ticket, tuple(discards)))
            self.next_ticket += 1

    def request_images(self, effects: Effects) -> None:
        """Request images of the objects that are stuck because their next entry was discarded."""
        asked: dict[int, dict[str, int]] = {}
        stuck: dict[str, int] = {}
        for name, decided in self.decided.items():
            delivered = self.delivered.get(name, 0)
            if delivered < decided and (name, delivered + 1) not in self.log and not self.owns(name):
                stuck[name] = delivered
                # The entry may be in flight, so ask only if the object was also stuck at the last tick.
                if self.lacking.get(name) == delivered:
                    asked.setdefault(owner_of(name, self.replicas), {})[name] = delivered
        self.lacking = stuck
        for owner in sorted(asked):
            effects.sends.append(Send((owner,), Lacking(asked[owner])))

    def keep(self, name: str, image: Image, effects: Effects) -> None:
        ticket = self.next_ticket
        self.next_ticket += 1
        self.images[ticket] = [(name, image)]
        effects.persists.append(Persist(ticket, (Put(IMAGES, name.encode("latin-1"), image),)))

    def write(self, entries: tuple[Entry, ...], effects: Effects) -> int:
        ticket = self.next_ticket
        self.next_ticket += 1
        self.tickets[ticket] = tuple((entry.name, entry.position) for entry in entries)
        writes = []
        for entry in entries:
            self.log[entry.name, entry.position] = entry
            writes.append(Put(LOG, key_of((entry.name, entry.position)), entry))
        effects.persists.append(Persist(ticket, tuple(writes)))
        return ticket

    def retransmit(self, effects: Effects) -> None:
        for peer in self.peers:
            missing = [slot for slot, votes in self.votes.items() if self.me in votes and peer not in votes]
            if missing:
                entries = tuple(self.log[slot] for slot in missing[: self.options.resend_max])
                effects.sends.append(Send((peer,), Append(entries)))
            effects.sends.append(Send((peer,), self.decided_message()))
        for owner, command in list(self.forwarded.values())[: self.options.resend_max]:
            effects.sends.append(Send((owner,), Forward((command,))))

    def decided_message(self) -> Decided:
        return Decided({name: self.decided[name] for name in sorted(self.decided) if self.owns(name)})

    def advance(self, effects: Effects) -> None:
        changed = False
        for name in list(self.last):
            decided = self.decided.get(name, 0)
            while len(self.votes.get((name, decided + 1), ())) >= self.majority:
                decided += 1
                changed = True
            if decided:
                self.decided[name] = decided
        if changed and self.peers:
            effects.sends.append(Send(self.peers, self.decided_message()))
        for name, decided in self.decided.items():
            position = self.delivered.get(name, 0) + 1
            while position <= decided and (name, position) in self.log:
                command = self.log[name, position].command
                self.forwarded.pop((command.session, command.sequence), None)
                effects.deliveries.append(Deliver(position, (command,), name))
                self.delivered[name] = position
                position += 1

    def status(self) -> Status:
        return Status(
            role="owner of its part",
            leader=None,
            ballot="",
            decided=dict(self.decided),
            delivered=dict(self.delivered),
            accepting=True,
        )

    def check(self) -> None:
        for name, position in self.delivered.items():
            assert position <= self.decided.get(name, 0), f"{name!r} is delivered beyond what was decided"


def validate(configuration: Configuration, options: PartitionedOptions) -> None:
    """Accept every configuration."""


PROTOCOL = ProtocolSpec(
    name="partitioned",
    summary="every key is led by one replica for ever",
    capabilities=Capabilities(
        total_order=False,
        transactions=False,
        compare_and_set=True,
        exactly_once=True,
        reads=frozenset({"log"}),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=False,
        footprints=True,
    ),
    messages=(Append, Appended, Forward, Decided, Lacking, Handed),
    tables={LOG: Entry, IMAGES: Image},
    options=PartitionedOptions,
    create=Partitioned,
    validate=validate,
)
