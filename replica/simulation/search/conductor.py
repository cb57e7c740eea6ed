"""Makes a part of the cluster work: delivers its messages, syncs its disks, and provokes elections."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import ReplicaId
from replica.simulation.search.execution import Execution, Packet, Step
from replica.simulation.search.schedule import Action, SearchPlan

DELIVERIES_MAX: Final = 30
"""Deliveries after which `drain` returns with three replicas, since a protocol's messages need never end."""

SYNCS_MAX: Final = 8
"""The same limit for syncs that lead to further writes."""

STEP_DOWN_TICKS_MAX: Final = 10
CAMPAIGNS_MAX: Final = 3


class Conductor:
    """Generates the ordinary actions of a schedule. A message that it does not deliver is held back, not lost."""

    def __init__(
        self, execution: Execution, draw: random.Random, plan: SearchPlan, unit_s: float, *, transfers: bool
    ) -> None:
        self.execution = execution
        self.nodes = execution.nodes
        self.draw = draw
        self.crashes = plan.crashes
        self.unit_s = unit_s
        self.transfers = transfers and execution.capabilities.leader_transfer
        self.seals = plan.seals
        self.has_leader = execution.capabilities.routing == "leader"
        self.has_reads = (
            bool(self.nodes[1].driver.capabilities.reads - {"log"}) and not execution.capabilities.registers
        )
        self.majority = len(self.nodes) // 2 + 1
        self._deliveries_max = DELIVERIES_MAX * (self.majority - 1) ** 2
        self.group = list(self.nodes)
        """The replicas that can reach each other."""
        self.in_flight: deque[Packet] = deque(
            packet for step in execution.steps[: len(self.nodes)] for packet in step.sent
        )
        self.stalled: set[ReplicaId] = set()
        """The replicas whose disks do not sync."""
        self.slow_snapshots = False
        """Whether a requested snapshot arrives only through `install`, so that other messages overtake it."""
        self.held_types: set[str] = set()
        """The types of message that are held back in this round and, in ``muted_type``, in all rounds."""
        self.muted_type = ""
        self.loss = 0.0
        """The share of the other messages that is held back."""
        self.may_disturb = True
        self.depth_first = False
        """Whether a message's consequences overtake the other messages in flight."""
        self.batches = False
        """Whether consecutive messages to a replica share a step."""
        self.burst_max = self._deliveries_max
        """The messages of one step that are delivered. A long backlog repeats one scenario at great cost."""
        self.operations = ["put a"]
        self.requests = 0
        self.on_step: Callable[[Step], None] = lambda _: None
        """Called after every step, before its writes are synced."""

    @contextmanager
    def undisturbed(self) -> Iterator[None]:
        """Suspend interventions and random loss."""
        previous, self.may_disturb = self.may_disturb, False
        try:
            yield
        finally:
            self.may_disturb = previous

    def connect(self, group: Iterable[ReplicaId]) -> None:
        """Let only ``group`` communicate from now on, and hold back what is in flight."""
        self.group = list(group)
        self.in_flight.clear()
        self.held_types.clear()

    def narrow(self, group: list[ReplicaId]) -> None:
        """Let only a part of the group communicate from now on. What is in flight within it stays so."""
        self.group = group
        self.in_flight = deque(
            each for each in self.in_flight if {each.delivery.replica, each.delivery.peer} <= {*group}
        )

    def held(self, steps: int) -> list[Packet]:
        """Return the undelivered messages of the last ``steps`` to the group."""
        sent = (packet for step in self.execution.steps[-steps:] for packet in step.sent)
        return [packet for packet in sent if not packet.delivered and packet.delivery.replica in self.group]

    def execute(self, action: Action) -> Step:
        """Execute an action, and sync its writes unless the disk is stalled."""
        step = self._step(action)
        self.sync(action.replica)
        return step

    def _step(self, action: Action) -> Step:
        step = self.execution.execute(action)
        if step.sent and action.replica in self.group:
            packets = [packet for packet in step.sent if packet.delivery.replica in self.group][: self.burst_max]
            if self.depth_first and action.kind in {"deliver", "sync"}:
                self.in_flight.extendleft(reversed(packets))
            else:
                self.in_flight.extend(packets)
        self.on_step(step)
        return step

    def sync(self, replica: ReplicaId) -> None:
        """Complete a replica's writes and its snapshot transfer, unless its disk is stalled."""
        node = self.nodes[replica]
        for _ in range(SYNCS_MAX):
            if replica in self.stalled:
                return
            if node.store.unsynced:
                self._step(Action("sync", replica))
            elif node.driver.sealed is not None:
                self._step(Action("enter", replica))
            elif (request := node.snapshot_request) and request.peer in self.group and not self.slow_snapshots:
                self._step(Action("install", replica, request.peer))
            else:
                return

    def install(self, replica: ReplicaId) -> None:
        """Complete a replica's snapshot transfer, if it has one, even from a peer that it no longer reaches."""
        self.sync(replica)
        if (request := self.nodes[replica].snapshot_request) is not None and request.peer in self.nodes:
            self.execute(Action("install", replica, request.peer))

    def align_epochs(self) -> None:
        """Bring the group into the latest epoch that one of its replicas has entered."""
        newest = max(self.group, key=lambda replica: self.nodes[replica].driver.epoch)
        for replica in self.group:
            if self.nodes[replica].driver.epoch < self.nodes[newest].driver.epoch:
                self.execute(Action("enter", replica, newest))

    def seal(self, replica: ReplicaId) -> None:
        """Ask a replica to end its epoch."""
        self.requests += 1
        self.execute(Action("seal", replica, number=self.requests))

    def drain(self, deliveries: int | None = None, *, until: Callable[[], bool] = lambda: False) -> None:
        """Deliver the messages in flight, and those that they cause."""
        for _ in range(self._deliveries_max if deliveries is None else deliveries):
            if not self.in_flight or until():
                return
            delivery = self.in_flight.popleft().delivery
            if delivery.detail in self.held_types or delivery.detail == self.muted_type:
                continue
            if self.loss and self.may_disturb and self.draw.random() < self.loss:
                continue
            if self.batches and self.in_flight and self.in_flight[0].delivery.replica == delivery.replica:
                delivery = replace(delivery, batched=True)
            self.execute(delivery)

    def tick(self, replica: ReplicaId, units: float) -> None:
        """Advance a replica's clock by ``units`` election timeouts, and fire its timers."""
        self.execute(Action("tick", replica, seconds=units * self.unit_s))

    def propose(self, replica: ReplicaId, operation: str = "") -> None:
        """Submit a command."""
        self.requests += 1
        self.execute(Action("propose", replica, 0, operation or self.draw.choice(self.operations), self.requests))

    def read(self, replica: ReplicaId) -> Step:
        """Submit a linearizable read."""
        self.requests += 1
        return self.execute(Action("read" if self.has_reads else "propose", replica, 0, "get a", self.requests))

    def restart(self, replica: ReplicaId, *, power: bool = False) -> None:
        """Restart a replica, if the plan has crashes. Without ``power``, it may keep its state."""
        if self.crashes:
            self.stalled.discard(replica)
            self.execute(Action("restart", replica, detail="power" if power or self.draw.random() < 0.6 else ""))

    def leads(self, replica: ReplicaId) -> bool:
        """Return True if a replica takes itself for the leader."""
        return self.nodes[replica].status.leader == replica

    def elect(self, candidate: ReplicaId, *, early: bool = False) -> ReplicaId:
        """Try to give the group a leader, preferably ``candidate``. Return the replica to which commands should go.

        If ``early``, the new leader's first messages are left in flight.
        """
        self.align_epochs()
        if not self.has_leader:
            return candidate
        for attempt in range(CAMPAIGNS_MAX):
            if self.leads(candidate):
                return candidate
            if attempt:  # the first choice may be ineligible
                candidate = self.group[(self.group.index(candidate) + 1) % len(self.group)]
            for voter in self.group:
                if voter != candidate and self.leads(voter):
                    self._depose(voter, candidate)
            if not self.leads(candidate):
                self.time_out(candidate)
                self.drain(until=lambda: early and any(map(self.leads, self.group)))
            candidate = next(filter(self.leads, self.group), candidate)
        return candidate

    def time_out(self, candidate: ReplicaId) -> None:
        """Fire a replica's election timer. Its voters have waited too, though for less than their own timeouts."""
        if self.execution.shared_clock and self.draw.random() < 0.8:  # as early as possible, while leases still hold
            self.execute(Action("tick", candidate, seconds=1.001 * self._until_timer(candidate)))
            return
        for voter in self.group:
            if voter != candidate and not self.execution.shared_clock:
                seconds = max(0.999 * self._until_timer(voter), 0.501 * self.unit_s)
                self.execution.execute(Action("wait", voter, seconds=seconds))
        self.tick(candidate, 1.01)

    def by_urgency(self, replicas: Iterable[ReplicaId]) -> list[ReplicaId]:
        """Sort replicas so that leaders come first and then, on a shared clock, those that can campaign soonest."""
        shared = self.execution.shared_clock
        return sorted(replicas, key=lambda each: (not self.leads(each), self._until_timer(each) if shared else 0))

    def _until_timer(self, replica: ReplicaId) -> float:
        node = self.nodes[replica]
        return max(0.0, (node.driver.next_deadline() or 0.0) - node.now) / node.rate

    def _depose(self, leader: ReplicaId, successor: ReplicaId) -> None:
        choice = self.draw.random()
        if choice < 0.45 and self.transfers:
            self.execute(Action("yield", leader, successor))
            self.drain()
        elif choice < 0.85:
            self.restart(leader)
        for _ in range(STEP_DOWN_TICKS_MAX):
            if not self.leads(leader):
                return
            self.execution.execute(Action("tick", leader, seconds=self.unit_s))
        self.restart(leader)  # it does not step down by itself
