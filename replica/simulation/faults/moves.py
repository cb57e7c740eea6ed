"""Moves: random sequences of faults and client requests that are timed by the protocol's own progress.

The classic consensus bugs need three or four faults, each within a round trip of an election or a decision. Faults at
random times almost never line up like that. A move waits for those moments. It depends on the seed and on the
protocol's declared capabilities, and on nothing else.

Reads at deposed leaders test read barriers and leases, and restarts in elections test durable ballots and promises.
Withheld votes test their counting, and lost proposals leave gaps in the log. Lagging minorities test snapshots,
admission and state handover. Crashes during syncs and snapshots, or just after a reply, test the order of writes.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import Capabilities
from replica.simulation.faults.emphasis import TARGETED, draw_named
from replica.simulation.faults.scenarios import (
    ANY,
    CUT_OFF,
    CUTS,
    DECISION,
    ELECTION,
    EVERY,
    FOLLOWER,
    LAST_RECORD,
    LEADER,
    NEW_BALLOT,
    NEXT,
    OTHER,
    SAME,
    TIMERS_LAST,
    Fault,
    log_uniform,
)

MOVE_KINDS: Final = ("cut", "reconnect", "resume", "isolate successor", "client reads", "client writes", "client burst")
"""The kinds of fault that only moves contain."""

OPERATIONS_PER_MOVE: Final = 70

SPACING_UNITS: Final = 2.0
"""Election timeouts between the earliest starts of two moves. A move also waits until the one before it has ended."""


class Move:
    """Builder of one move's steps. Durations are in election timeouts."""

    def __init__(self, draw: random.Random, timeout: float, at: float) -> None:
        self.draw = draw
        self.timeout = timeout
        self.at = at
        self.steps: list[Fault] = []
        self._trigger = NEXT
        self._delay = 0.0

    def on(self, trigger: str) -> None:
        """Make the next step wait for an event. The host at which it occurs becomes the target `SAME`."""
        self._trigger = trigger

    def wait(self, low: float, high: float) -> None:
        """Delay the next step by a random time."""
        self._delay += log_uniform(self.draw, low, high)

    def add(self, kind: str, target: str = SAME, *, units: float = 0.0, detail: str = "", number: float = 0.0) -> None:
        """Append a step."""
        fault = Fault(at=self.at, kind=kind, target=target, seconds=units * self.timeout, detail=detail, number=number)
        self.steps.append(replace(fault, trigger=self._trigger, delay_s=self._delay * self.timeout))
        self._trigger, self._delay = NEXT, 0.0

    def cut(self, target: str = SAME, *, held: float = 0.1) -> None:
        """Move the partition to the target. With probability ``held``, frames are delayed instead of lost."""
        self.add("cut", target, detail=self.draw.choice(CUTS), number=float(self.draw.random() < held))

    def write(self, target: str = SAME, most: int = 6) -> None:
        """Send the target a few writes."""
        self.add("client writes", target, number=float(self.draw.randint(-(-most // 2), most)))

    def read(self, target: str = EVERY) -> None:
        """Send the target a linearizable read."""
        self.add("client reads", target, number=1.0)

    def restart(self, target: str = SAME, point: str = "") -> None:
        """Crash the target at a crash point, and restart it before its peers time out."""
        detail = self.draw.choice(("process/", "power/")) + point
        self.add("crash", target, detail=detail, number=1.0, units=log_uniform(self.draw, 0.005, 0.05))


def _let_successor_decide(move: Move) -> None:
    move.on(ELECTION)
    move.read(SAME)
    move.write()
    move.on(DECISION)
    move.wait(0.02, 0.1)


def _lose_proposals(move: Move) -> None:
    move.add("cut", LEADER, detail="alone")
    move.write(most=2)
    move.wait(0.04, 0.08)
    move.add("reconnect")
    move.write()
    move.wait(0.04, 0.1)


def _depose_leaders(move: Move) -> None:
    """Each leader in turn is cut off just after it is elected, proposes or decides, and its predecessor returns.

    This tests the recovery of competing votes, as in Figure 8 of the Raft paper.
    """
    draw = move.draw
    move.write(LEADER)
    if draw.random() < 0.3:
        move.on(DECISION)
    move.cut()
    move.write()
    decides = draw.random() < 0.35
    for _ in range(draw.choice((2, 2, 2, 3))):
        move.on(ELECTION)
        move.read(SAME)
        if draw.random() < 0.4:
            move.add("slow disk", draw.choice((SAME, OTHER, EVERY)), number=draw.uniform(5.0, 30.0), units=0.3)
        move.write()
        if decides:
            move.on(DECISION)
        move.cut()
        decides = not decides or draw.random() < 0.5
    _let_successor_decide(move)


def _read_from_deposed_leader(move: Move) -> None:
    """A leader is cut off and slowed or paused. It gets reads once its successor has decided something."""
    if move.draw.random() < 0.5:
        _lose_proposals(move)
    move.cut(LEADER)
    if move.draw.random() < 0.7:
        move.add("pause", detail=TIMERS_LAST, units=3.0)
    else:
        move.add("clock rate", number=0.4, units=1.5)
    move.on(ELECTION)
    move.write()
    move.on(DECISION)
    for _ in range(2):
        move.wait(0.04, 0.1)
        move.read(CUT_OFF)
    move.wait(0.02, 0.04)
    move.add("resume", CUT_OFF)
    move.wait(0.05, 0.2)


def _interrupt_election(move: Move) -> None:
    """The candidate or a voter restarts as soon as it has used a new ballot, and the old leader returns."""
    move.cut(LEADER, held=0.7)
    move.write()
    move.on(NEW_BALLOT)
    if move.draw.random() < 0.3:
        move.read(SAME)
        move.on(NEW_BALLOT)
    move.restart()
    move.add("partition", detail="mute", units=move.draw.uniform(0.05, 0.3))
    move.wait(0.1, 0.4)


def _drop_some_proposals(move: Move) -> None:
    """Some of a leader's proposals are lost and later ones arrive. It is cut off before it can retransmit."""
    _lose_proposals(move)
    move.cut()
    _let_successor_decide(move)


def _decide_with_bare_quorum(move: Move) -> None:
    """A minority misses proposals. It has to help recover them when their leader is cut off, awaiting slow votes."""
    move.cut(FOLLOWER)
    move.add("slow disk", move.draw.choice((EVERY, EVERY, LEADER)), number=move.draw.uniform(5.0, 30.0), units=1.5)
    move.write(LEADER, most=10)
    move.on(DECISION)
    move.add("cut", detail="mute")
    _let_successor_decide(move)


def _fall_behind(move: Move) -> None:
    move.cut(FOLLOWER)
    for _ in range(3):
        move.write(LEADER)
        move.wait(0.05, 0.6)
    move.read(CUT_OFF)


def _depend_on_laggard(move: Move) -> None:
    """A minority falls behind a snapshot, is needed for a quorum while it catches up, and then loses its leader."""
    _fall_behind(move)
    move.add("snapshot", EVERY)
    move.wait(0.2, 0.3)
    move.cut(FOLLOWER)
    for _ in range(3):
        move.write(LEADER, most=3)
        move.wait(0.02, 0.04)
    move.write(LEADER, most=3)
    move.on("after the state is switched")
    move.cut(LEADER)
    _let_successor_decide(move)


def _lose_voter(move: Move) -> None:
    """A minority falls behind, a voter's disk is lost or damaged, and the other voters are cut off."""
    _fall_behind(move)
    move.write(LEADER, most=1)
    move.on(DECISION)
    # Damage to a record that the voter has applied only stops it, which a wipe does too.
    kind, detail = move.draw.choice((("wipe", ""), ("corrupt", LAST_RECORD)))
    move.add(kind, OTHER, detail=detail)
    move.cut()
    _let_successor_decide(move)


def _reconfigure_with_laggard(move: Move) -> None:
    """A member is replaced while changing minorities miss writes."""
    move.add("replace", ANY)
    for _ in range(move.draw.randint(4, 8)):
        move.cut(ANY)
        move.write(ANY)
        move.wait(0.1, 0.4)
    move.read()


def _rotate_quorums(move: Move) -> None:
    """The majority changes faster than messages are retransmitted, so that writes stay partial while they are read."""
    for _ in range(move.draw.randint(2, 4)):
        move.write(ANY, most=2)
        for _ in range(move.draw.randint(1, 3)):
            move.on("before a commit")
            move.read(OTHER)
        for target in (SAME, ANY, ANY):
            move.cut(target)
            move.add("client reads", ANY, number=2.0)
            move.wait(0.02, 0.06)


def _withhold_last_vote(move: Move) -> None:
    """Proposals stay one vote short of a quorum, because the leader's own sync is slow. Then one of its syncs fails."""
    move.add("cut", FOLLOWER, detail="minority")
    move.add("slow disk", LEADER, number=move.draw.uniform(20.0, 100.0), units=0.3)
    for _ in range(4):
        move.write(most=3)
        move.wait(0.03, 0.1)
    move.add("failed sync")
    move.write(most=2)
    move.wait(0.1, 0.3)


def _crash_during_syncs(move: Move) -> None:
    """Voters crash, or their syncs fail, while a bare quorum writes its votes. They are back for the retransmission."""
    move.cut(FOLLOWER)
    for _ in range(3):
        move.write(LEADER, most=1)
        if move.draw.random() < 0.2:
            move.add("failed sync", OTHER)
        else:
            move.add("crash", OTHER, detail="process/before a commit is reported", number=1.0, units=0.005)
        move.wait(0.2, 0.4)


def _crash_during_snapshots(move: Move) -> None:
    """Replicas crash while they commit a snapshot's manifest and truncate their logs."""
    move.write(LEADER)
    for _ in range(2):
        move.add("snapshot", ANY)
        move.on(move.draw.choice(("before the anchor is committed", "after the anchor is committed")))
        move.restart(SAME, "before a commit is reported")


def _crash_coordinators(move: Move) -> None:
    """A replica restarts just as it starts to store writes that it has sent out, and then gets more of them."""
    for _ in range(2):
        move.write(LEADER, most=3)
        move.on("before a commit")
        move.add("cut", detail="alone")
        move.restart()
        move.wait(0.06, 0.1)
        move.add("reconnect")
        move.write(most=3)
        move.wait(0.1, 0.3)


def _cut_power_after_reply(move: Move) -> None:
    """All hosts lose power just after a bare quorum with slow disks has acknowledged a write. Another one is read."""
    move.cut(FOLLOWER)
    move.write(LEADER, most=2)
    move.add("slow disk", move.draw.choice((SAME, EVERY)), number=move.draw.uniform(20.0, 100.0), units=0.5)
    move.on("before an answer")
    move.add("power cut", units=0.02)
    move.cut(OTHER)
    move.wait(0.05, 0.1)
    move.add("client reads", number=6.0)
    move.wait(0.3, 0.6)


def _play_scenario(name: str, move: Move) -> None:
    """One of the scenarios whose faults follow each other at fixed intervals."""
    faults = sorted(draw_named(move.draw, name, move.timeout, 0.0), key=lambda fault: fault.at)
    for previous, fault in zip([faults[0], *faults], faults, strict=False):
        move.steps.append(replace(fault, at=move.at, trigger=NEXT, delay_s=fault.at - previous.at))


def _weights(capabilities: Capabilities) -> dict[Callable[[Move], None], float]:
    """Return the moves that suit a kind of protocol, with their relative frequencies."""
    weights: dict[Callable[[Move], None], float] = {partial(_play_scenario, name): 0.15 for name in TARGETED}
    partial_writes = (_rotate_quorums, _crash_coordinators, _cut_power_after_reply)
    weights |= dict.fromkeys(partial_writes, 4.0 if capabilities.registers else 0.3)
    weights[_withhold_last_vote] = 2.0
    if capabilities.reconfiguration:
        weights[_reconfigure_with_laggard] = 0.3 if capabilities.total_order else 4.0
    if not capabilities.registers:
        leadership = {
            _depose_leaders: 6.0,
            _read_from_deposed_leader: 2.5,
            _interrupt_election: 2.0,
            _drop_some_proposals: 2.0,
            _decide_with_bare_quorum: 2.0,
            _depend_on_laggard: 2.5,
            _lose_voter: 1.5,
            _crash_during_syncs: 1.5,
            _crash_during_snapshots: 1.0,
        }
        weights |= {move: weight if capabilities.total_order else weight / 4 for move, weight in leadership.items()}
    return weights


def draw_moves(
    draw: random.Random, capabilities: Capabilities, timeout: float, chaos: float, operations: int
) -> list[Fault]:
    """Draw the steps of enough moves to fill a fault phase of ``chaos`` seconds, or to issue ``operations``."""
    weights = _weights(capabilities)
    count = min(int(chaos / timeout / SPACING_UNITS) - 1, 1 + operations // OPERATIONS_PER_MOVE)
    steps: list[Fault] = []
    for index, build in enumerate(draw.choices(list(weights), list(weights.values()), k=count), 1):
        move = Move(draw, timeout, (index * SPACING_UNITS - 1) * timeout)
        move.wait(0.2, 0.5)  # lets the cluster recover from the previous move
        build(move)
        move.add("reconnect")
        steps += move.steps
    return steps
