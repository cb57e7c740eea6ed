"""Randomized schedules over a `Story`: reordering, loss, duplication, slow disks and crashes, driven by a seed.

A seed replays exactly. Agreement and the replicas' invariants are checked at each step, and every granted read must
cover what any replica had delivered when it arrived. Then all faults heal, and all replicas must converge on one log
that contains a new command.
"""

from __future__ import annotations

import random
from typing import TypeAlias

from replica.consensus.interface import PeerReset, ProtocolSpec
from replica.consensus.multipaxos import PROTOCOL
from replica.simulation.story import Replica, Story

Options: TypeAlias = dict[str, int | float | str | bool]

SMALL: Options = {
    "window_slots": 4,
    "tail_slots": 3,
    "chunk_bytes_max": 40,
    "batch_max": 2,
    "queue_max": 20,
    "reads_max": 10,
}
"""Limits so tight that a short schedule hits all of them."""


class Chaos:
    """One randomized schedule."""

    def __init__(
        self,
        seed: int,
        *,
        n: int = 3,
        spec: ProtocolSpec = PROTOCOL,
        options: Options | None = None,
        machine_crashes: bool = True,
    ) -> None:
        self.dice = random.Random(seed)
        self.story = Story(n, spec=spec, options=SMALL if options is None else options, seed=seed)
        self.machine_crashes = machine_crashes
        self.commands = 0
        self.tokens = 0
        self.reads: dict[int, tuple[int, int]] = {}
        """By token: the replica asked, and the highest position delivered anywhere at that time."""
        for replica in self.story.replicas.values():
            replica.syncs = self.dice.random() < 0.5

    def run(self, steps: int) -> None:
        """Inject faults for `steps` steps, then require progress."""
        actions = [
            (self.deliver, 120),
            (self.tick, 20),
            (self.propose, 12),
            (self.sync, 30),
            (self.read, 4),
            (self.calm, 1),
            (self.duplicate, 2),
            (self.lose, 3),
            (self.crash, 1.2),
            (self.restart, 3),
            (self.snapshot, 1),
            (self.install, 3),
            (self.partition, 0.6),
            (self.heal_links, 1),
            (self.hand_over, 0.3),
            (self.reset, 0.5),
        ]
        functions, weights = zip(*actions, strict=True)
        for _ in range(steps):
            self.dice.choices(functions, weights)[0]()
            self.check_reads()
        self.heal()

    def random_replica(self) -> Replica:
        return self.dice.choice(list(self.story.replicas.values()))

    def deliver(self) -> None:
        wires = self.story.wires
        if wires:
            index = 0 if self.dice.random() < 0.7 else self.dice.randrange(len(wires))
            self.story.deliver(index)

    def calm(self) -> None:
        """Run briefly without new faults."""
        self.story.wait(0.1)

    def tick(self) -> None:
        replica = self.random_replica()
        replica.clock += self.dice.choice((0.01, 0.05, 0.05, 0.2, 0.5))
        replica.step()

    def propose(self) -> None:
        replica = self.story.leader() if self.dice.random() < 0.8 else self.random_replica()
        if replica is not None and replica.up:
            batch = [b"%d" % (self.commands + index) for index in range(self.dice.randrange(1, 5))]
            self.commands += len(batch)
            replica.propose(*batch)

    def sync(self) -> None:
        self.random_replica().sync()

    def read(self) -> None:
        replica = self.story.leader() if self.dice.random() < 0.8 else self.random_replica()
        if replica is not None and replica.up:
            self.tokens += 1
            self.reads[self.tokens] = (replica.id, max(self.story.decided, default=0))
            replica.read(self.tokens)

    def check_reads(self) -> None:
        for replica in self.story.replicas.values():
            for token, frontier in replica.granted.items():
                asked, at_least = self.reads.pop(token)
                assert asked == replica.id
                assert frontier >= at_least, f"read {token} misses what was delivered before it was asked for"
            replica.granted.clear()
            for refused in replica.refused_reads:
                self.reads.pop(refused.token)
            replica.refused_reads.clear()

    def duplicate(self) -> None:
        if self.story.wires:
            self.story.wires.append(self.dice.choice(self.story.wires))

    def lose(self) -> None:
        if self.story.wires:
            del self.story.wires[self.dice.randrange(len(self.story.wires))]

    def crash(self) -> None:
        replica = self.random_replica()
        if replica.up:
            replica.crash(
                keep_writes=self.dice.randrange(0, len(replica.disk.unsynced) + 1),
                state_survives=not self.machine_crashes or self.dice.random() < 0.6,
            )
            self.reads = {token: read for token, read in self.reads.items() if read[0] != replica.id}

    def restart(self) -> None:
        replica = self.random_replica()
        if not replica.up:
            replica.syncs = self.dice.random() < 0.5
            replica.start()

    def snapshot(self) -> None:
        replica = self.random_replica()
        if replica.up and replica.applied > replica.snapshot:
            replica.take_snapshot()

    def install(self) -> None:
        replica = self.random_replica()
        while replica.up and replica.snapshot_requests:
            self.serve_snapshot_request(replica)

    def partition(self) -> None:
        if self.dice.random() < 0.5:
            self.story.isolate(self.random_replica().id)
        else:
            a, b = self.random_replica().id, self.random_replica().id
            if a != b:
                self.story.cut.add((a, b))

    def heal_links(self) -> None:
        self.story.heal()

    def hand_over(self) -> None:
        replica = self.story.leader()
        if replica is not None:
            replica.yields(self.random_replica().id)

    def reset(self) -> None:
        a, b = self.random_replica(), self.random_replica()
        if a is not b:
            a.step(PeerReset(b.id))

    def heal(self) -> None:
        """Stop all faults. The replicas must converge and decide a new command."""
        story = self.story
        story.heal()
        latest = max(replica.clock for replica in story.replicas.values())
        for replica in story.replicas.values():
            replica.clock = latest
            replica.syncs = True
            if not replica.up:
                replica.start()
            replica.sync()
        probe = None
        for _ in range(400):
            story.wait(0.1)
            for replica in story.replicas.values():
                if replica.snapshot_requests:
                    self.serve_snapshot_request(replica)
            leader = story.leader()
            if leader is not None and (probe is None or self.commands % 10 == 0):
                probe = b"probe"
                leader.propose(probe)
            self.commands += 1
            last = max(story.decided, default=0)
            if any(command.payload == b"probe" for commands in story.decided.values() for command in commands) and all(
                replica.applied == last for replica in story.replicas.values()
            ):
                self.check_reads()
                return
        view = [replica.driver.status() for replica in story.replicas.values()]
        raise AssertionError(f"no progress after everything healed: {view}")

    def serve_snapshot_request(self, replica: Replica) -> None:
        request = replica.snapshot_requests[-1]
        replica.snapshot_requests.clear()
        peer = self.story[request.peer]
        assert isinstance(request.frontier, int)
        if not (peer.up and peer.applied >= request.frontier and replica.install_from(peer)):
            replica.snapshot_unavailable(request.peer)
