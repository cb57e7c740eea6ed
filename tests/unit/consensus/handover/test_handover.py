"""Scripted tests of state handover: which copies count, and when a replica may leave its epoch."""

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
    """One replica whose writes are durable immediately."""

    def __init__(self, cluster: Cluster, replica: int, configuration: Configuration) -> None:
        self.cluster, self.replica, self.configuration = cluster, replica, configuration
        self.disk: dict[tuple[str, bytes], Record] = {}
        self.answers: list[Any] = []
        self.rejections: list[Any] = []
        self.refused: list[Any] = []
        self.start()

    def start(self) -> None:
        """Start from the contents of the disk."""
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
        options = validate_configuration(self.cluster.spec, self.configuration)
        self.protocol = self.cluster.spec.create(context, options)
        self.execute(self.protocol.start(self.cluster.now))

    def get(self, table: str, key: bytes) -> Record | None:
        return self.disk.get((table, key))

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        return iter(sorted((key, r) for (name, key), r in self.disk.items() if name == table and first <= key < last))

    def step(self, *events: Event) -> None:
        if self.sealed is None:
            self.execute(self.protocol.step(self.cluster.now, events))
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
                self.cluster.post(self.replica, to, send.message)
        for persist in effects.persists:
            self.step(Persisted(persist.ticket))

    def ask(self, operation: kv.AnyOperation) -> None:
        """Submit a client operation."""
        self.cluster.asked += 1
        payload = pack_payload(0, encode_operations([operation]))
        reads = isinstance(operation, kv.Get)
        touched = (operation.key,)  # type: ignore[union-attr]
        footprint = Footprint(reads=touched if reads else (), writes=() if reads else touched, read_only=reads)
        self.step(Proposed((Command(payload, 7, self.cluster.asked, 1, footprint),)))

    @property
    def read(self) -> bytes | None:
        """Return the result of the last read."""
        (result,) = decode_results(self.answers[-1].results, 1)
        assert isinstance(result, kv.Got)
        return None if result.item is None else result.item.value


class Cluster:
    """Replicas whose messages are delivered unless the test cuts a link."""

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
        """Deliver messages until none is left."""
        while self.queue:
            epoch, sender, to, message = self.queue.popleft()
            site = self.sites.get(to)
            if site is None or (sender, to) in self.cut or isinstance(message, self.lost):
                continue
            if epoch in {0, site.configuration.epoch}:
                site.step(Received(sender, self.codec.decode_message(self.codec.encode(message))))

    def wait(self, pauses: int = 1, pause_s: float = PAUSE_S) -> None:
        """Advance the clock, fire timers and deliver all messages."""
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
        """Request a reconfiguration at a replica."""
        wanted = self.successor(*replicas)
        self.sites[at].step(Reconfigure(1, wanted))
        self.run()
        return wanted

    def enter(self, configuration: Configuration, *replicas: int) -> None:
        """Start these replicas in the next epoch with their existing records."""
        for replica in replicas:
            if replica in self.sites:
                self.sites[replica].configuration = configuration
                self.sites[replica].start()
            else:
                self.sites[replica] = Site(self, replica, configuration)
        self.run()

    def sealed(self) -> set[int]:
        return {replica for replica, site in self.sites.items() if site.sealed is not None}


def put(cluster: Cluster, at: int, value: bytes, key: bytes = b"k") -> None:
    before = len(cluster.sites[at].answers)
    cluster.sites[at].ask(kv.Put(key, value))
    cluster.run()
    assert len(cluster.sites[at].answers) == before + 1


def get(cluster: Cluster, at: int, key: bytes = b"k") -> bytes | None:
    cluster.sites[at].ask(kv.Get(key))
    cluster.run()
    return cluster.sites[at].read


def test_a_write_held_only_by_one_remaining_and_one_leaving_member_reaches_the_next_epoch() -> None:
    cluster = Cluster()
    cluster.isolate(1)
    put(cluster, 3, b"by 2 and 3")
    cluster.cut = {(3, 1), (1, 3), (3, 2), (2, 3)}  # 3 is lost
    following = cluster.change(1, 1, 2, 4)
    cluster.wait(4)
    assert {1, 2} <= cluster.sealed()
    cluster.enter(following, 1, 2, 4)
    cluster.wait(3)
    cluster.isolate(2)
    assert get(cluster, 4) == b"by 2 and 3"
    assert get(cluster, 1) == b"by 2 and 3"


def test_nothing_is_served_or_left_pending_between_the_decree_and_the_next_epoch() -> None:
    cluster = Cluster()
    cluster.lost = (StampList,)
    cluster.change(1, 1, 2, 4)
    cluster.wait(2)
    assert cluster.sites[1].protocol.status().accepting, "clients are served during the pre-copy"
    cluster.lost = ()
    cluster.wait(1)
    cluster.lost = (StampList,)
    cluster.sites[1].ask(kv.Put(b"k", b"too late"))
    (rejected,) = cluster.sites[1].rejections
    assert (rejected.reason, rejected.definite) == (Reason.SEALED, True)
    assert not cluster.sealed(), "no replica has copied anything"
    cluster.lost = ()
    cluster.wait(4)
    assert {1, 2} <= cluster.sealed()


def test_a_change_does_not_wait_for_an_additional_source_that_is_lost() -> None:
    cluster = Cluster()
    put(cluster, 1, b"value")
    cluster.cut = {(3, 1), (1, 3), (3, 2), (2, 3)}  # 3 is lost
    cluster.lost = (StampList,)
    following = cluster.change(1, 1, 2, 4)
    cluster.wait(STALLED_INTERVALS + 1)  # now all peers are sources
    cluster.lost = ()
    cluster.wait(6)
    assert {1, 2} <= cluster.sealed()
    cluster.enter(following, 1, 2, 4)
    cluster.wait(3)
    assert get(cluster, 4) == b"value"


def test_a_write_in_flight_may_finish_before_the_epoch_ends() -> None:
    cluster = Cluster()
    cluster.lost = (Store,)
    cluster.sites[1].ask(kv.Put(b"k", b"value"))
    cluster.run()
    cluster.now += PAUSE_S / 2
    cluster.change(2, 1, 2, 4)
    assert not cluster.sites[1].answers
    cluster.lost = ()
    cluster.wait(pause_s=PAUSE_S / 2)
    assert len(cluster.sites[1].answers) == 1
    cluster.wait(4)
    assert {1, 2} <= cluster.sealed()
    assert not cluster.sites[1].rejections


def test_a_newcomer_answers_nothing_before_it_has_copied_everything() -> None:
    cluster = Cluster()
    for number in range(30):
        put(cluster, 1, b"%d" % number, b"key %d" % number)
    following = cluster.change(1, 1, 2, 4)
    cluster.wait(2)
    cluster.lost = (StampList,)
    cluster.enter(following, 1, 2, 4)
    cluster.wait(2)
    assert not cluster.sites[4].protocol.status().accepting
    cluster.isolate(2)
    cluster.sites[1].ask(kv.Get(b"key 7"))
    cluster.run()
    assert not cluster.sites[1].answers[30:], "a quorum needs the newcomer, which holds nothing yet"
    cluster.lost = ()
    cluster.wait(3)
    assert cluster.sites[4].protocol.status().accepting
    assert cluster.sites[1].read == b"7"
    assert get(cluster, 4, b"key 29") == b"29"


def test_a_member_that_missed_the_change_keeps_its_records_and_copies_the_rest() -> None:
    cluster = Cluster()
    cluster.isolate(3)
    put(cluster, 1, b"while 3 slept")
    following = cluster.change(1, 1, 2, 3, 4)
    cluster.wait(4)
    assert cluster.sealed() == {1, 2}
    cluster.enter(following, 1, 2, 4)
    cluster.cut = set()
    cluster.enter(following, 3)
    cluster.wait(12)
    assert cluster.sites[3].protocol.status().accepting
    cluster.isolate(1)
    assert get(cluster, 3) == b"while 3 slept"


def test_an_epoch_that_ends_before_its_newcomer_has_joined_still_counts_it() -> None:
    cluster = Cluster()
    put(cluster, 1, b"value")
    cluster.cut = {(3, 1), (1, 3), (3, 2), (2, 3), (3, 4), (4, 3)}  # 3 is lost
    following = cluster.change(1, 1, 2, 3, 4)
    cluster.wait(4)
    cluster.lost = (StampList,)
    cluster.enter(following, 1, 2, 4)
    assert not cluster.sites[4].protocol.status().accepting
    following = cluster.change(1, 1, 3, 4)
    cluster.lost = ()
    cluster.wait(16)
    assert {1, 4} <= cluster.sealed(), "three of four are a quorum, and the newcomer is one of the three"
    cluster.enter(following, 1, 4)
    cluster.wait(2)
    assert get(cluster, 4) == b"value"


def test_the_epoch_ends_although_all_replicas_restart_at_every_step() -> None:
    cluster = Cluster()
    put(cluster, 1, b"value")
    wanted = cluster.successor(1, 2, 4)
    cluster.sites[1].step(Reconfigure(1, wanted))
    for _ in range(40):
        for _ in range(3):
            if cluster.queue:
                epoch, sender, to, message = cluster.queue.popleft()
                if epoch == 1 and to in cluster.sites:
                    cluster.sites[to].step(Received(sender, message))
        replica = cluster.asked % 3 + 1
        cluster.asked += 1
        if cluster.sites[replica].sealed is None:
            cluster.sites[replica].start()
    cluster.change(2, 1, 2, 4)
    cluster.wait(30)
    assert {1, 2} <= cluster.sealed()
    assert all(site.sealed.configuration == wanted for site in cluster.sites.values() if site.sealed)


def test_concurrent_requests_for_different_members_decide_one_configuration() -> None:
    for seed in range(20):
        cluster = Cluster(5)
        draw = random.Random(seed)
        one, other = cluster.successor(1, 2, 3, 4, 6), cluster.successor(1, 2, 3, 5, 7)
        cluster.sites[1].step(Reconfigure(1, one))
        cluster.sites[2].step(Reconfigure(1, other))
        for _ in range(60):
            messages = list(cluster.queue)
            draw.shuffle(messages)
            cluster.queue = deque(messages[: int(len(messages) * 0.8)])
            cluster.wait()
        decided = [site.sealed.configuration for site in cluster.sites.values() if site.sealed is not None]
        assert decided
        assert decided[0] in (one, other)
        assert all(each == decided[0] for each in decided)


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [((4, 5, 6), Reason.UNSUPPORTED), ((1, 2, 3, 4), "")],
    ids=["no member remains", "one more"],
)
def test_at_least_one_member_must_remain(wanted: Sequence[int], reason: str) -> None:
    cluster = Cluster()
    cluster.change(1, *wanted)
    assert [refused.reason for refused in cluster.sites[1].refused] == ([reason] if reason else [])


def test_copies_of_members_that_are_not_frozen_do_not_count() -> None:
    """With the planted bug, replica 1 accepts what replica 2 held before it froze."""
    outcomes = []
    for spec in (PROTOCOL, planted("copied before it is frozen")):
        cluster = Cluster(spec=spec)
        put(cluster, 1, b"old")
        following = cluster.successor(1, 2, 4)
        # 1 learns of the decree, and asks 2, which does not.
        cluster.cut = {(1, 3), (3, 1)}
        cluster.lost = (DecreeDecided,)
        site = cluster.sites[1]
        decided = DecreeDecided(MEMBERS, encode_configuration(following))
        site.step(Received(2, decided))
        cluster.wait(2)
        put(cluster, 3, b"new")
        cluster.lost = ()
        cluster.wait(6)
        assert {1, 2} <= cluster.sealed()
        cluster.enter(following, 1, 4)
        cluster.wait(4)
        outcomes.append(get(cluster, 4))
    assert outcomes == [b"new", b"old"]


@pytest.mark.parametrize("bug", ["copied before it is frozen", "gathered from too few"])
def test_a_member_that_leaves_a_dynamo_cluster_hands_over_records_that_only_it_has(bug: str) -> None:
    """With the planted bugs, the others continue without its last acknowledged write."""
    outcomes = []
    for spec in (DYNAMO, planted_in_dynamo(bug)):
        cluster = Cluster(spec=spec)
        cluster.lost = (Store, DecreeDecided)
        put(cluster, 1, b"old")
        following = cluster.successor(2, 3, 4)
        # 2 and 3 learn of the decree, and 1 does not.
        decided = DecreeDecided(MEMBERS, encode_configuration(following))
        cluster.sites[2].step(Received(3, decided))
        cluster.sites[3].step(Received(2, decided))
        cluster.wait(5)
        put(cluster, 1, b"new")
        cluster.lost = (Store,)
        cluster.wait(8)
        assert {2, 3} <= cluster.sealed()
        cluster.enter(following, 2, 3, 4)
        outcomes.append(get(cluster, 2))
    assert outcomes == [b"new", b"old"]


def test_a_dynamo_cluster_does_not_wait_for_an_unreachable_member() -> None:
    cluster = Cluster(spec=DYNAMO)
    put(cluster, 1, b"value")
    cluster.isolate(3)
    following = cluster.change(1, 1, 2, 4)
    cluster.wait(4)
    assert not cluster.sealed()
    assert cluster.sites[1].protocol.status().accepting
    cluster.wait(10)
    assert cluster.sealed() == {1, 2}
    cluster.enter(following, 1, 2, 4)
    cluster.wait(2)
    assert get(cluster, 4) == b"value"
