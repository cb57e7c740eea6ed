"""Changes of members without one order, told as stories: who may copy what, and when a replica may leave its epoch."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from replica.consensus.abd import PROTOCOL
from replica.consensus.abd.messages import StampList, Store
from replica.consensus.abd.planted import planted
from replica.consensus.codec import Codec
from replica.consensus.dynamo import PROTOCOL as DYNAMO
from replica.consensus.dynamo.planted import planted as planted_in_dynamo
from replica.consensus.handover.messages import MEMBERS, DecreeDecided, encode_configuration
from replica.consensus.handover.transfer import STALLED_INTERVALS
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
    Reason,
    Received,
    Reconfigure,
    Record,
    Sealed,
    TimerFired,
    validate_configuration,
)
from replica.kv import operations as kv
from replica.kv.batches import decode_results, encode_operations, pack_payload
from replica.kv.objects import PlainRegisters

PAUSE_S = 0.25


class Site:
    """One replica on a disk that is always quick."""

    def __init__(self, world: World, replica: int, configuration: Configuration) -> None:
        self.world, self.replica, self.configuration = world, replica, configuration
        self.disk: dict[tuple[str, bytes], Record] = {}
        self.answers: list[Any] = []
        self.rejections: list[Any] = []
        self.refused: list[Any] = []
        self.start()

    def start(self) -> None:
        """Start, on what is on the disk."""
        self.sealed: Sealed | None = None
        self.timers: dict[str, float | None] = {}
        context = Context(
            replica=self.replica,
            configuration=self.configuration,
            stable=self,
            randomness=random.Random(self.replica),
            incarnation=1,
            applied={},
            registers=PlainRegisters(),
        )
        options = validate_configuration(self.world.spec, self.configuration)
        self.protocol = self.world.spec.create(context, options)
        self.execute(self.protocol.start(self.world.now))

    def get(self, table: str, key: bytes) -> Record | None:
        return self.disk.get((table, key))

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        return iter(sorted((key, r) for (name, key), r in self.disk.items() if name == table and first <= key < last))

    def step(self, *events: Event) -> None:
        if self.sealed is None:
            self.execute(self.protocol.step(self.world.now, events))
            self.protocol.check()

    def execute(self, effects: Effects) -> None:
        for persist in effects.persists:
            for write in persist.writes:
                if isinstance(write, Put):
                    self.disk[write.table, write.key] = write.record
                else:
                    for key in [k for k in self.disk if k[0] == write.table and write.first <= k[1] < write.last]:
                        del self.disk[key]
        self.timers.update(effects.timers)
        self.answers += effects.answers
        self.rejections += effects.rejections
        self.refused += effects.refused_reads
        self.sealed = self.sealed or effects.sealed
        for send in effects.sends:
            for to in send.to:
                self.world.post(self.replica, to, send.message)
        for persist in effects.persists:
            self.step(Persisted(persist.ticket))

    def ask(self, operation: kv.AnyOperation) -> None:
        """A client asks for an operation."""
        self.world.asked += 1
        payload = pack_payload(0, encode_operations([operation]))
        reads = isinstance(operation, kv.Get)
        touched = (operation.key,)  # type: ignore[union-attr]
        footprint = Footprint(reads=touched if reads else (), writes=() if reads else touched, read_only=reads)
        self.step(Proposed((Command(payload, 7, self.world.asked, 1, footprint),)))

    @property
    def read(self) -> bytes | None:
        """What the last read found."""
        (result,) = decode_results(self.answers[-1].results, 1)
        assert isinstance(result, kv.Got)
        return None if result.item is None else result.item.value


class World:
    """Replicas, and messages that are delivered unless the story cuts a link."""

    def __init__(self, count: int = 3, spec: ProtocolSpec = PROTOCOL) -> None:
        self.spec = spec
        self.codec = Codec(spec)
        self.now = 0.0
        self.asked = 0
        self.queue: deque[tuple[int, int, int, Message]] = deque()
        self.cut: set[tuple[int, int]] = set()
        self.lost: tuple[type[Message], ...] = ()
        """Messages of these kinds are lost."""
        self.sites: dict[int, Site] = {}
        self.configuration = Configuration(
            epoch=1, members=tuple(map(Member, range(1, count + 1))), protocol=self.spec.name
        )
        for replica in self.configuration.replicas:
            self.sites[replica] = Site(self, replica, self.configuration)

    def post(self, sender: int, to: int, message: Message) -> None:
        self.queue.append((self.sites[sender].configuration.epoch if sender in self.sites else 0, sender, to, message))

    def run(self) -> None:
        """Deliver what is on its way, and what comes of it."""
        while self.queue:
            epoch, sender, to, message = self.queue.popleft()
            site = self.sites.get(to)
            if site is None or (sender, to) in self.cut or isinstance(message, self.lost):
                continue
            if epoch in {0, site.configuration.epoch}:
                site.step(Received(sender, self.codec.decode_message(self.codec.encode(message))))

    def wait(self, pauses: int = 1, pause_s: float = PAUSE_S) -> None:
        """Time passes, timers fire, and everything arrives."""
        for _ in range(pauses):
            self.now += pause_s
            for site in list(self.sites.values()):
                for name in [name for name, at in site.timers.items() if at is not None and at <= self.now]:
                    site.timers[name] = None
                    site.step(TimerFired(name))
            self.run()

    def isolate(self, *replicas: int) -> None:
        self.cut |= {(a, b) for a in self.sites for b in self.sites if (a in replicas) != (b in replicas)}

    def successor(self, *replicas: int) -> Configuration:
        last = max((site.configuration for site in self.sites.values()), key=lambda each: each.epoch)
        return Configuration(epoch=last.epoch + 1, members=tuple(map(Member, replicas)), protocol=self.spec.name)

    def change(self, at: int, *replicas: int) -> Configuration:
        """Have other members decided at a replica."""
        wanted = self.successor(*replicas)
        self.sites[at].step(Reconfigure(1, wanted))
        self.run()
        return wanted

    def enter(self, configuration: Configuration, *replicas: int) -> None:
        """These go on to the next epoch, with the records that they have."""
        for replica in replicas:
            if replica in self.sites:
                self.sites[replica].configuration = configuration
                self.sites[replica].start()
            else:
                self.sites[replica] = Site(self, replica, configuration)
        self.run()

    def sealed(self) -> set[int]:
        return {replica for replica, site in self.sites.items() if site.sealed is not None}


def put(world: World, at: int, value: bytes, key: bytes = b"k") -> None:
    before = len(world.sites[at].answers)
    world.sites[at].ask(kv.Put(key, value))
    world.run()
    assert len(world.sites[at].answers) == before + 1


def got(world: World, at: int, key: bytes = b"k") -> bytes | None:
    world.sites[at].ask(kv.Get(key))
    world.run()
    return world.sites[at].read


def test_what_only_one_who_stays_and_one_who_leaves_hold_reaches_the_next_epoch() -> None:
    world = World()
    world.isolate(1)
    put(world, 3, b"by 2 and 3")
    world.cut = {(3, 1), (1, 3), (3, 2), (2, 3)}  # 3 is lost
    following = world.change(1, 1, 2, 4)
    world.wait(4)
    assert {1, 2} <= world.sealed()
    world.enter(following, 1, 2, 4)
    world.wait(3)
    world.isolate(2)
    assert got(world, 4) == b"by 2 and 3"
    assert got(world, 1) == b"by 2 and 3"


def test_nothing_is_served_between_the_decree_and_the_next_epoch_and_nothing_is_left_open() -> None:
    world = World()
    world.lost = (StampList,)
    world.change(1, 1, 2, 4)
    world.wait(2)
    assert world.sites[1].protocol.status().accepting, "copies are made before the end, while everybody is served"
    world.lost = ()
    world.wait(1)
    world.lost = (StampList,)
    world.sites[1].ask(kv.Put(b"k", b"too late"))
    (rejected,) = world.sites[1].rejections
    assert (rejected.reason, rejected.definite) == (Reason.SEALED, True)
    assert not world.sealed(), "nobody has copied anything"
    world.lost = ()
    world.wait(4)
    assert {1, 2} <= world.sealed()


def test_a_change_does_not_wait_for_a_lost_member_that_is_asked_besides() -> None:
    world = World()
    put(world, 1, b"value")
    world.cut = {(3, 1), (1, 3), (3, 2), (2, 3)}  # 3 is lost
    world.lost = (StampList,)
    following = world.change(1, 1, 2, 4)
    world.wait(STALLED_INTERVALS + 1)  # now everybody is asked
    world.lost = ()
    world.wait(6)
    assert {1, 2} <= world.sealed()
    world.enter(following, 1, 2, 4)
    world.wait(3)
    assert got(world, 4) == b"value"


def test_a_write_under_way_may_end_before_the_epoch_does() -> None:
    world = World()
    world.lost = (Store,)
    world.sites[1].ask(kv.Put(b"k", b"value"))
    world.run()
    world.now += PAUSE_S / 2
    world.change(2, 1, 2, 4)
    assert not world.sites[1].answers
    world.lost = ()
    world.wait(pause_s=PAUSE_S / 2)
    assert len(world.sites[1].answers) == 1
    world.wait(4)
    assert {1, 2} <= world.sealed()
    assert not world.sites[1].rejections


def test_a_newcomer_answers_nothing_before_it_has_copied_everything() -> None:
    world = World()
    for number in range(30):
        put(world, 1, b"%d" % number, b"key %d" % number)
    following = world.change(1, 1, 2, 4)
    world.wait(2)
    world.lost = (StampList,)
    world.enter(following, 1, 2, 4)
    world.wait(2)
    assert not world.sites[4].protocol.status().accepting
    world.isolate(2)
    world.sites[1].ask(kv.Get(b"key 7"))
    world.run()
    assert not world.sites[1].answers[30:], "a quorum needs the newcomer, which holds nothing yet"
    world.lost = ()
    world.wait(3)
    assert world.sites[4].protocol.status().accepting
    assert world.sites[1].read == b"7"
    assert got(world, 4, b"key 29") == b"29"


def test_a_member_that_slept_keeps_what_it_has_and_copies_the_rest() -> None:
    world = World()
    world.isolate(3)
    put(world, 1, b"while 3 slept")
    following = world.change(1, 1, 2, 3, 4)
    world.wait(4)
    assert world.sealed() == {1, 2}
    world.enter(following, 1, 2, 4)
    world.cut = set()
    world.enter(following, 3)
    world.wait(12)
    assert world.sites[3].protocol.status().accepting
    world.isolate(1)
    assert got(world, 3) == b"while 3 slept"


def test_an_epoch_that_ends_before_its_newcomer_has_joined_counts_on_it_all_the_same() -> None:
    world = World()
    put(world, 1, b"value")
    world.cut = {(3, 1), (1, 3), (3, 2), (2, 3), (3, 4), (4, 3)}  # 3 is lost
    following = world.change(1, 1, 2, 3, 4)
    world.wait(4)
    world.lost = (StampList,)
    world.enter(following, 1, 2, 4)
    assert not world.sites[4].protocol.status().accepting
    following = world.change(1, 1, 3, 4)
    world.lost = ()
    world.wait(16)
    assert {1, 4} <= world.sealed(), "three of four are a quorum, and the newcomer is one of the three"
    world.enter(following, 1, 4)
    world.wait(2)
    assert got(world, 4) == b"value"


def test_the_epoch_ends_though_everybody_restarts_at_every_step() -> None:
    world = World()
    put(world, 1, b"value")
    wanted = world.successor(1, 2, 4)
    world.sites[1].step(Reconfigure(1, wanted))
    for _ in range(40):
        for _ in range(3):
            if world.queue:
                epoch, sender, to, message = world.queue.popleft()
                if epoch == 1 and to in world.sites:
                    world.sites[to].step(Received(sender, message))
        replica = world.asked % 3 + 1
        world.asked += 1
        if world.sites[replica].sealed is None:
            world.sites[replica].start()
    world.change(2, 1, 2, 4)
    world.wait(30)
    assert {1, 2} <= world.sealed()
    assert all(site.sealed.configuration == wanted for site in world.sites.values() if site.sealed)


def test_two_operators_who_want_different_members_get_the_same() -> None:
    for seed in range(20):
        world = World(5)
        draw = random.Random(seed)
        one, other = world.successor(1, 2, 3, 4, 6), world.successor(1, 2, 3, 5, 7)
        world.sites[1].step(Reconfigure(1, one))
        world.sites[2].step(Reconfigure(1, other))
        for _ in range(60):
            messages = list(world.queue)
            draw.shuffle(messages)
            world.queue = deque(messages[: int(len(messages) * 0.8)])
            world.wait()
        decided = [site.sealed.configuration for site in world.sites.values() if site.sealed is not None]
        assert decided
        assert decided[0] in (one, other)
        assert all(each == decided[0] for each in decided)


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [((4, 5, 6), Reason.UNSUPPORTED), ((1, 2, 3, 4), "")],
    ids=["nobody stays", "one more"],
)
def test_somebody_has_to_stay_who_knows_what_was_written(wanted: Sequence[int], reason: str) -> None:
    world = World()
    world.change(1, *wanted)
    assert [refused.reason for refused in world.sites[1].refused] == ([reason] if reason else [])


def test_copies_of_members_that_are_not_frozen_do_not_count() -> None:
    """The planted mistake: 1 is content with what 2 held before it froze."""
    outcomes = []
    for spec in (PROTOCOL, planted("copied before it is frozen")):
        world = World(spec=spec)
        put(world, 1, b"old")
        following = world.successor(1, 2, 4)
        # 1 learns of the decree, and asks 2, which does not.
        world.cut = {(1, 3), (3, 1)}
        world.lost = (DecreeDecided,)
        site = world.sites[1]
        decided = DecreeDecided(MEMBERS, encode_configuration(following))
        site.step(Received(2, decided))
        world.wait(2)
        put(world, 3, b"new")
        world.lost = ()
        world.wait(6)
        assert {1, 2} <= world.sealed()
        world.enter(following, 1, 4)
        world.wait(4)
        outcomes.append(got(world, 4))
    assert outcomes == [b"new", b"old"]


@pytest.mark.parametrize("bug", ["copied before it is frozen", "gathered from too few"])
def test_whoever_leaves_a_dynamo_cluster_hands_over_what_it_alone_has(bug: str) -> None:
    """Unless, with the planted mistakes, the others go on without what it acknowledged last."""
    outcomes = []
    for spec in (DYNAMO, planted_in_dynamo(bug)):
        world = World(spec=spec)
        world.lost = (Store, DecreeDecided)
        put(world, 1, b"old")
        following = world.successor(2, 3, 4)
        # 2 and 3 learn of the decree, and 1 does not.
        decided = DecreeDecided(MEMBERS, encode_configuration(following))
        world.sites[2].step(Received(3, decided))
        world.sites[3].step(Received(2, decided))
        world.wait(5)
        put(world, 1, b"new")
        world.lost = (Store,)
        world.wait(8)
        assert {2, 3} <= world.sealed()
        world.enter(following, 2, 3, 4)
        outcomes.append(got(world, 2))
    assert outcomes == [b"new", b"old"]


def test_a_dynamo_cluster_does_not_wait_for_who_is_gone() -> None:
    world = World(spec=DYNAMO)
    put(world, 1, b"value")
    world.isolate(3)
    following = world.change(1, 1, 2, 4)
    world.wait(4)
    assert not world.sealed()
    assert world.sites[1].protocol.status().accepting
    world.wait(10)
    assert world.sealed() == {1, 2}
    world.enter(following, 1, 2, 4)
    world.wait(2)
    assert got(world, 4) == b"value"
