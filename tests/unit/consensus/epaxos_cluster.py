"""Scripted clusters and random fault schedules for EPaxos, with checks of its dependency order.

`EPaxosCluster` is a `Story` whose replicas record, for each key, the sequence of its writes and how many preceded each
read. Deliveries are compared across all replicas and incarnations:

- *agreement*: an instance is decided once, with its commands and dependencies, and delivered with those commands;
- *visibility*: of two decided instances that interfere, one depends on the other;
- *one order*: a key's writes have one sequence, and every read has one place in it;
- a command is decided in only one instance, and everything delivered was proposed.

`RandomFaults` injects loss, duplication, reordering, slow disks, process and machine crashes, partitions and snapshots.
Then all faults heal, and every replica must execute everything, including a new command from each.
"""

from __future__ import annotations

import random
from typing import Any

from replica.consensus.epaxos import PROTOCOL
from replica.consensus.epaxos.interference import AccessSet, access_set_of
from replica.consensus.epaxos.messages import Accept, Commit, Dependencies, PreAccept, PreAccepted
from replica.consensus.interface import Command, Footprint, Message, PeerReset, Proposed, ProtocolSpec
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import StepResult
from replica.simulation.story import Replica, Story

Name = tuple[str, int]
"""(object, position)."""


def write(payload: bytes, *keys: bytes) -> Command:
    """A command that writes these keys."""
    return Command(payload, footprint=Footprint(writes=keys))


def read(payload: bytes, *keys: bytes) -> Command:
    """A command that reads these keys."""
    return Command(payload, footprint=Footprint(reads=keys, read_only=True))


class Image:
    """The state of a replica."""

    def __init__(self) -> None:
        self.executed: set[Name] = set()
        self.writes: dict[bytes, list[bytes]] = {}
        self.log: list[bytes] = []

    def copy(self) -> Image:
        other = Image()
        other.executed = set(self.executed)
        other.writes = {key: list(names) for key, names in self.writes.items()}
        other.log = list(self.log)
        return other

    def frontier(self) -> dict[str, int]:
        """Return the end of the applied prefix of each space."""
        frontier: dict[str, int] = {}
        for name in sorted({name for name, _ in self.executed}):
            position = 0
            while (name, position + 1) in self.executed:
                position += 1
            if position:
                frontier[name] = position
        return frontier


class Peer(Replica):
    """One replica; its state is an `Image`."""

    story: EPaxosCluster

    def __init__(self, story: Story, replica: int, manifest: SnapshotManifest, voting: bool) -> None:
        super().__init__(story, replica, manifest, voting)
        self.image = Image()
        self.saved = Image()
        """The contents of the durable snapshot."""
        self.applied: Any = {}

    def crash(self, *, keep_writes: int = 0, state_survives: bool = True) -> None:
        self.disk.crash(keep_writes)
        self.running_driver = None
        if not state_survives:
            self.image = self.saved.copy()
        self.applied = self.image.frontier()

    def execute(self, turn: StepResult) -> None:
        self.driver.protocol.check()
        for send in turn.sends:
            self.story.post(self.id, send)
        if turn.group:
            self.disk.write(turn.group, turn.writes)
        for delivery in turn.deliveries:
            name = (delivery.object, delivery.position)
            self.story.check_delivery(self, name, delivery.commands)
            if name in self.image.executed:
                continue
            self.image.executed.add(name)
            for command in delivery.commands:
                self._apply(command)
        if turn.deliveries:
            self.applied = self.image.frontier()
        self.rejections.extend(turn.rejections)
        self.refused_reads.extend(turn.refused_reads)
        if turn.snapshot_request is not None:
            self.snapshot_requests.append(turn.snapshot_request)
        self.story.check_decisions(self)
        if self.syncs:
            self.sync()

    def _apply(self, command: Command) -> None:
        image, footprint = self.image, command.footprint
        assert footprint is not None
        image.log.append(command.payload)
        touched = access_set_of((command,))
        for key in self.story.keys:
            alone_read = AccessSet({}, {key: None})
            alone_write = AccessSet({key: None}, {})
            if touched.interferes(alone_read):  # it writes the key
                names = image.writes.setdefault(key, [])
                self.story.check_write(self, key, len(names), command.payload)
                names.append(command.payload)
            elif touched.interferes(alone_write):
                self.story.check_read(self, key, len(image.writes.get(key, ())), command.payload)

    def propose_commands(self, *commands: Command) -> None:
        """Submit commands from this replica's clients."""
        self.story.proposed.update(command.payload for command in commands)
        self.step(Proposed(commands))

    def take_snapshot(self) -> None:
        while self.disk.unsynced:
            self.sync()
        self.saved = self.image.copy()
        self._switch(self.driver.manifest_at(self.image.frontier(), f"at-{len(self.image.log)}"), False)

    def install_from(self, peer: Replica) -> bool:
        assert isinstance(peer, Peer)
        while self.disk.unsynced:
            self.sync()
        frontier, saved = peer.image.frontier(), self.saved.frontier()
        if any(frontier.get(name, 0) < position for name, position in saved.items()):
            return False
        self.image = peer.image.copy()
        self.saved = peer.image.copy()
        self.applied = frontier
        self._switch(peer.driver.manifest_at(frontier, f"of-{peer.id}"), True)
        return True


class EPaxosCluster(Story):
    """Replicas 1 to n of EPaxos."""

    def __init__(
        self,
        n: int = 3,
        *,
        spec: ProtocolSpec = PROTOCOL,
        options: dict[str, int | float | str | bool] | None = None,
        keys: tuple[bytes, ...] = (b"x", b"y", b"z"),
        voting: bool = True,
        seed: int | None = None,
    ) -> None:
        self.keys = keys
        self.proposed: set[bytes] = set()
        self.values: dict[Name, tuple[Command, ...]] = {}
        self.decisions: dict[Name, tuple[bool, Dependencies, AccessSet | None]] = {}
        self.places: dict[bytes, Name] = {}
        self.writes: dict[bytes, list[bytes]] = {}
        self.reads: dict[tuple[bytes, bytes], int] = {}
        super().__init__(n, spec=spec, options=options, voting=voting, seed=seed, replica_type=Peer)

    def __getitem__(self, replica: int) -> Peer:
        peer = self.replicas[replica]
        assert isinstance(peer, Peer)
        return peer

    @property
    def peers(self) -> list[Peer]:
        """All replicas."""
        return [self[replica] for replica in sorted(self.replicas)]

    def counters(self, name: str) -> int:
        """Return a protocol counter, summed over the live replicas."""
        return sum(peer.driver.status().counters.get(name, 0) for peer in self.peers if peer.up)

    # Invariant checks.

    def check_delivery(self, peer: Peer, name: Name, commands: tuple[Command, ...]) -> None:
        known = self.values.setdefault(name, commands)
        assert known == commands, f"agreement: replica {peer.id} delivers {commands} at {name}, not {known}"
        for command in commands:
            assert command.payload in self.proposed, f"{command.payload!r} was never proposed"
            place = self.places.setdefault(command.payload, name)
            assert place == name, f"{command.payload!r} is decided at {place} and at {name}"

    def check_decisions(self, peer: Peer) -> None:
        # A decision that is not durable has not been announced, and a crash may still undo it.
        durable = peer.inner._state.durable
        for space in peer.inner._instances.spaces:
            for instance in space.live.values():
                if instance.decided and instance.ticket <= durable:
                    name = (str(instance.space), instance.number)
                    decision = (instance.noop, instance.dependencies)
                    known = self.decisions.setdefault(name, (*decision, None if instance.noop else instance.access))
                    assert known[:2] == decision, f"agreement: replica {peer.id} has {decision} for {name}, not {known}"

    def check_visibility(self) -> None:
        """Assert that of two decided instances that interfere, one depends on the other."""
        real = [(name, decision) for name, decision in self.decisions.items() if decision[2] is not None]
        for index, (name, (_, dependencies, touch)) in enumerate(real):
            for other, (_, other_dependencies, other_touch) in real[:index]:
                assert touch is not None
                assert other_touch is not None
                if touch.interferes(other_touch):
                    seen = dependencies[int(other[0]) - 1] >= other[1]
                    assert seen or other_dependencies[int(name[0]) - 1] >= name[1], (
                        f"visibility: {name} and {other} interfere, and neither depends on the other"
                    )

    def check_write(self, peer: Peer, key: bytes, place: int, payload: bytes) -> None:
        names = self.writes.setdefault(key, [])
        if place == len(names):
            names.append(payload)
        assert names[place] == payload, (
            f"one order: write {place} of {key!r} is {payload!r} at replica {peer.id}, {names[place]!r} elsewhere"
        )

    def check_read(self, peer: Peer, key: bytes, place: int, payload: bytes) -> None:
        known = self.reads.setdefault((key, payload), place)
        assert known == place, (
            f"one order: {payload!r} reads {key!r} after {place} writes at replica {peer.id}, after {known} elsewhere"
        )


SMALL: dict[str, int | float | str | bool] = {
    "window_instances": 6,
    "batch_max": 2,
    "chunk_bytes_max": 200,
    "queue_max": 40,
    "tail_instances": 40,
}
"""Limits that are small enough for a short test to reach."""


class RandomFaults:
    """One random fault schedule."""

    def __init__(
        self,
        seed: int,
        *,
        n: int = 3,
        spec: ProtocolSpec = PROTOCOL,
        options: dict[str, int | float | str | bool] | None = None,
        keys: int = 3,
        machine_crashes: bool = True,
    ) -> None:
        self.rng = random.Random(seed)
        self.keys = tuple(b"k%d" % number for number in range(keys))
        self.story = EPaxosCluster(n, spec=spec, options={**SMALL, **(options or {})}, keys=self.keys, seed=seed)
        self.machine_crashes = machine_crashes
        self.commands = 0
        for peer in self.story.peers:
            peer.syncs = self.rng.random() < 0.5

    def run(self, steps: int) -> None:
        """Inject faults for ``steps`` steps, then require progress."""
        actions = [
            (self.deliver, 120),
            (self.tick, 20),
            (self.propose, 12),
            (self.sync, 30),
            (self.idle, 0.7),
            (self.duplicate, 2),
            (self.lose, 3),
            (self.crash, 1.2),
            (self.restart, 3),
            (self.snapshot, 1),
            (self.install, 3),
            (self.partition, 0.6),
            (self.heal_links, 1),
            (self.reset, 0.5),
        ]
        functions, weights = zip(*actions, strict=True)
        for _ in range(steps):
            self.rng.choices(functions, weights)[0]()
        self.heal()

    def random_peer(self) -> Peer:
        return self.rng.choice(self.story.peers)

    def deliver(self) -> None:
        wires = self.story.wires
        if wires:
            index = 0 if self.rng.random() < 0.7 else self.rng.randrange(len(wires))
            self.story.deliver(index)

    def idle(self) -> None:
        self.story.wait(0.1)

    def tick(self) -> None:
        peer = self.random_peer()
        peer.clock += self.rng.choice((0.01, 0.05, 0.05, 0.2, 0.5))
        peer.step()

    def command(self) -> Command:
        self.commands += 1
        payload = b"%d" % self.commands
        keys = tuple(self.rng.sample(self.keys, self.rng.choice((1, 1, 1, 2))))
        kind = self.rng.random()
        if kind < 0.05:
            return Command(payload, footprint=Footprint(ranges=((b"k", b"k9"),), read_only=True))
        if kind < 0.08:
            return Command(payload, footprint=Footprint(writes=keys[:1], written_ranges=((keys[-1], b""),)))
        if kind < 0.3:
            return read(payload, *keys)
        if kind < 0.4:
            return Command(payload, footprint=Footprint(reads=keys[:1], writes=keys[1:] or keys[:1]))
        return write(payload, *keys)

    def propose(self) -> None:
        peer = self.random_peer()
        if peer.up:
            peer.propose_commands(*(self.command() for _ in range(self.rng.randrange(1, 4))))

    def sync(self) -> None:
        self.random_peer().sync()

    def duplicate(self) -> None:
        if self.story.wires:
            self.story.wires.append(self.rng.choice(self.story.wires))

    def lose(self) -> None:
        if self.story.wires:
            del self.story.wires[self.rng.randrange(len(self.story.wires))]

    def crash(self) -> None:
        peer = self.random_peer()
        if peer.up:
            peer.crash(
                keep_writes=self.rng.randrange(0, len(peer.disk.unsynced) + 1),
                state_survives=not self.machine_crashes or self.rng.random() < 0.6,
            )

    def restart(self) -> None:
        peer = self.random_peer()
        if not peer.up:
            peer.syncs = self.rng.random() < 0.5
            peer.start()

    def snapshot(self) -> None:
        peer = self.random_peer()
        if peer.up:
            peer.take_snapshot()

    def install(self) -> None:
        peer = self.random_peer()
        while peer.up and peer.snapshot_requests:
            self.fulfil(peer)

    def partition(self) -> None:
        if self.rng.random() < 0.5:
            self.story.isolate(self.random_peer().id)
        else:
            a, b = self.random_peer().id, self.random_peer().id
            if a != b:
                self.story.cut.add((a, b))

    def heal_links(self) -> None:
        self.story.heal()

    def reset(self) -> None:
        a, b = self.random_peer(), self.random_peer()
        if a is not b:
            a.step(PeerReset(b.id))

    def heal(self) -> None:
        """Stop the faults, and require all replicas to execute the same commands, including a new one from each."""
        story = self.story
        story.heal()
        latest = max(peer.clock for peer in story.peers)
        for peer in story.peers:
            peer.clock = latest
            peer.syncs = True
            if not peer.up:
                peer.start()
            peer.sync()
        probes = []
        for peer in story.peers:
            probes.append(b"probe %d" % peer.id)
            peer.propose_commands(write(probes[-1], *self.keys))
        for _ in range(400):
            story.wait(0.1)
            for peer, probe in zip(story.peers, probes, strict=True):
                if peer.snapshot_requests:
                    self.fulfil(peer)
                if any(rejection.definite and rejection.command.payload == probe for rejection in peer.rejections):
                    peer.rejections.clear()
                    peer.propose_commands(write(probe, *self.keys))
            if all(
                peer.image.executed == story.peers[0].image.executed
                and all(probe in peer.image.log for probe in probes)
                for peer in story.peers
            ):
                story.check_visibility()
                return
        view = [peer.driver.status() for peer in story.peers]
        raise AssertionError(f"no progress after everything healed: {view}")

    def fulfil(self, peer: Peer) -> None:
        request = peer.snapshot_requests[-1]
        peer.snapshot_requests.clear()
        other = self.story[request.peer]
        assert isinstance(request.frontier, dict)
        frontier = other.image.frontier()
        covered = all(frontier.get(name, 0) >= position for name, position in request.frontier.items())
        if not (other.up and covered and peer.install_from(other)):
            peer.snapshot_unavailable(request.peer)


class ContestedRecovery:
    """A random schedule for one contested instance, which is proposed and then recovered repeatedly.

    Each recovery reaches only some replicas, its Accept and Commit messages are partly lost, and replicas crash and
    restart in between. Schedules are short, so that many can run: recovery bugs need four consecutive ballots, which
    few `RandomFaults` schedules contain.
    """

    def __init__(self, seed: int, *, n: int = 5, spec: ProtocolSpec = PROTOCOL) -> None:
        self.rng = random.Random(f"ambush {seed}")
        self.story = EPaxosCluster(n, spec=spec, seed=seed)

    def run(self, recoveries: int = 10) -> None:
        """Propose, recover ``recoveries`` times, then heal all faults."""
        story, rng = self.story, self.rng
        leaders = rng.sample(story.peers, rng.choice((1, 1, 2)))
        for leader in leaders:
            self.restrict_links(kinds=(PreAccept, PreAccepted, Accept, Commit))
            leader.propose_commands(write(b"of %d" % leader.id, b"x"))
            story.deliver_all()
        for _ in range(recoveries):
            for peer in story.peers:
                if peer.up and rng.random() < 0.08:
                    peer.crash(state_survives=rng.random() < 0.7)
                elif not peer.up and rng.random() < 0.6:
                    peer.start()
            story.wires.clear()
            self.restrict_links(kinds=rng.choice(((Accept, Commit), (Commit,))))
            self.recover(rng.choice(story.peers), rng.choice(leaders))
            story.deliver_all()
        story.lose = lambda sender, to, message: False
        latest = max(peer.clock for peer in story.peers)
        for peer in story.peers:
            peer.clock = latest
            if not peer.up:
                peer.start()
        for peer in story.peers:
            peer.propose_commands(write(b"probe %d" % peer.id, b"x"))
        for _ in range(60):
            story.wait(0.5)
            if all(peer.image.executed == story.peers[0].image.executed for peer in story.peers) and (
                len(story.peers[0].image.log) >= len(story.peers)
            ):
                break
        else:
            raise AssertionError(f"no progress after everything healed: {[p.driver.status() for p in story.peers]}")
        story.check_visibility()

    def restrict_links(self, kinds: tuple[type[Message], ...]) -> None:
        """Connect only a random subset of replicas, and also drop these message kinds on random links."""
        members = sorted(self.story.replicas)
        audience = set(self.rng.sample(members, self.rng.randrange(2, len(members) + 1)))
        chance = self.rng.choice((0.5, 0.9, 1.0))
        cut = {(kind, a, b) for kind in kinds for a in members for b in members if self.rng.random() < chance}
        self.story.lose = lambda sender, to, message: (
            sender not in audience or to not in audience or (type(message), sender, to) in cut
        )

    def recover(self, peer: Peer, leader: Peer) -> None:
        """Advance one replica's clock until it recovers the instance."""
        if not peer.up or peer.inner._instances.has_executed(leader.id, 1):
            return
        peer.inner._recovery._track((leader.id, 1))
        for member in self.story.replicas:
            peer.inner._recovery.heard_from(member)  # as if heard from earlier
        begun = peer.driver.status().counters.get("recoveries", 0)
        for _ in range(200):
            peer.clock += 0.1
            peer.step()
            if peer.driver.status().counters.get("recoveries", 0) > begun:
                return
