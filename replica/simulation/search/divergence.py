"""Rounds that make the logs diverge: leaders decide little, write mostly to minorities, and return later.

Ordinary rounds leave the logs nearly equal. The rules for truncating, adopting and counting entries matter only when
several leaders have left suffixes of different lengths, as in figure 8 of the Raft paper.
"""

from __future__ import annotations

from replica.consensus.interface import ReplicaId
from replica.simulation.search.conductor import Conductor
from replica.simulation.search.schedule import Action


class DivergentRounds:
    """Plays the rounds of one schedule, for a protocol with a leader."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor = conductor
        self._draw = draw = conductor.draw
        self._backlog_max = draw.choice((1, 3, 6))
        self._commit_share = draw.choice((0.2, 0.6))
        self._snapshot_share = draw.choice((0.0, 0.0, 0.6))
        self._seal_share = draw.choice((0.0, 0.0, 0.0, 0.4)) if conductor.seals else 0.0
        self._leader: ReplicaId = 0
        self._minorities: dict[ReplicaId, list[ReplicaId]] = {}
        """By leader, the replicas that its last proposals have reached, itself included."""

    def play(self, isolated: ReplicaId) -> None:
        """Play a round, if possible without ``isolated``. An intervention may raise `RoundInterrupted`."""
        conductor, draw = self._conductor, self._draw
        former = [replica for replica in self._minorities if replica not in {self._leader, isolated}]
        returning = draw.choice(former) if former and draw.random() < 0.7 else 0
        if returning and draw.random() < 0.6:
            self._catch_up(returning)
        self._choose_group(returning, isolated)
        commits = draw.random() < (0.7 if returning else self._commit_share)
        leader = self._leader = conductor.elect(conductor.group[0], early=not commits and draw.random() < 0.5)
        self._minorities.setdefault(leader, [leader])
        for _ in range(draw.randint(1, 3) if commits else 0):
            conductor.propose(leader)
            conductor.drain()
        if draw.random() < self._snapshot_share:
            conductor.execute(Action("snapshot", leader))
        if len(self._minorities) == 1 or draw.random() < 0.6:
            self._write_to_minority(leader)

    def _catch_up(self, former: ReplicaId) -> None:
        """Let the latest leader overwrite a former one's suffix, by its log or by a snapshot."""
        conductor = self._conductor
        conductor.connect([self._leader, former])
        conductor.align_epochs()
        conductor.tick(self._leader, 0.4)
        conductor.drain()
        conductor.install(former)

    def _choose_group(self, returning: ReplicaId, isolated: ReplicaId) -> None:
        """Connect a majority, which usually avoids the replicas that hold a suffix. Its first is the candidate."""
        conductor, draw = self._conductor, self._draw
        avoided = self._minorities.get(returning or self._leader, []) if draw.random() < 0.8 else []
        replicas = draw.sample(list(conductor.nodes), len(conductor.nodes))
        replicas.sort(key=lambda each: (each != returning, each == isolated, each in avoided, each == self._leader))
        conductor.connect(replicas[: conductor.majority])
        conductor.stalled.clear()
        for replica in conductor.group:
            if conductor.leads(replica) and (replica == returning or draw.random() < 0.5):
                conductor.restart(replica)
            conductor.sync(replica)

    def _write_to_minority(self, leader: ReplicaId) -> None:
        """Propose commands that too few replicas store. A majority may receive them, if the leader's disk stalls."""
        conductor, draw = self._conductor, self._draw
        stalls = conductor.crashes and draw.random() < 0.25
        followers = [replica for replica in conductor.group if replica != leader]
        reached = [leader, *followers[: conductor.majority - 2 + stalls]]
        self._minorities[leader] = reached
        conductor.narrow(reached)
        conductor.drain()
        if stalls:
            conductor.stalled.add(leader)
        for _ in range(draw.randint((self._backlog_max + 1) // 2, self._backlog_max)):
            conductor.propose(leader)
            conductor.drain()
        if draw.random() < self._seal_share:
            conductor.seal(leader)
            conductor.drain()
        if stalls:
            conductor.restart(leader)
