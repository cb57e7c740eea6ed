"""The nemesis: injects the steps of a plan's moves one after the other, each when its trigger fires."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from replica.simulation.cluster import Cluster
from replica.simulation.faults.scenarios import (
    CUT_OFF,
    DECISION,
    EVERY,
    FOLLOWER,
    LEADER,
    NEXT,
    OTHER,
    SAME,
    SEQUENCER,
    Fault,
)
from replica.simulation.faults.triggers import Trigger, status_of
from replica.simulation.server.host import Host

TRIGGER_UNITS_MAX: Final = 2.0
"""Election timeouts after which a step is injected although its trigger has not fired."""


class Nemesis:
    """The queue of pending steps, and the one partition that they move around the cluster.

    Triggers and targets refer to the majority side of that partition, because that is where the protocol progresses.
    """

    def __init__(self, cluster: Cluster, inject: Callable[[Fault, Host], None]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._inject = inject
        self._draw = cluster.world.generator("nemesis")
        self._steps: deque[Fault] = deque()
        self._trigger: Trigger | None = None
        self._stopped = False
        self._subject: Host | None = None
        """The target of `SAME`: the host that was last targeted, or at which a trigger last fired."""
        self._minority: list[Host] = []
        self._blocked: list[tuple[int, int]] = []

    def enqueue(self, step: Fault) -> None:
        """Add a step behind those that are pending."""
        self._steps.append(step)
        if len(self._steps) == 1:
            self._await_trigger()

    def _await_trigger(self) -> None:
        step = self._steps[0]
        if step.trigger == NEXT:
            self._world.after(step.delay_s, self._inject_step)
            return
        majority = self._majority()
        self._trigger = Trigger(step.trigger, majority)
        for host in majority:
            host.on_boundary = self._observe
        self._world.after(TRIGGER_UNITS_MAX * self._cluster.plan.unit_s, self._on_timeout, self._trigger)

    def _observe(self, host: Host, point: str) -> None:
        if self._trigger is not None and self._trigger.fires(host, point):
            self._world.count(f"triggers: {self._steps[0].trigger}")
            self._subject = host
            self._end_wait(self._trigger)

    def _on_timeout(self, trigger: Trigger) -> None:
        if trigger is self._trigger and self._steps[0].trigger == DECISION and self._draw.random() < 0.5:
            # The cluster may be stuck. Further elections could repair it before the liveness check sees that.
            self._world.count("moves ended by a stall")
            self._stopped = True
        self._end_wait(trigger)

    def _end_wait(self, trigger: Trigger) -> None:
        if trigger is self._trigger:
            self._trigger = None
            for host in self._cluster.hosts.values():
                host.on_boundary = None
            # Without a delay, the frames that the host is sending now are still in flight, and a cut stops them.
            self._world.after(self._steps[0].delay_s, self._inject_step)

    def _inject_step(self) -> None:
        if self._cluster.healed or self._stopped:
            return
        step = self._steps.popleft()
        for host in self._targets(step.target):
            self._inject(step, host)
        if self._steps:
            self._await_trigger()

    def _majority(self) -> list[Host]:
        return [host for host in self._cluster.members() if host not in self._minority]

    def _targets(self, target: str) -> list[Host]:
        if target == EVERY:
            return self._cluster.members()
        if target == CUT_OFF:
            return self._minority
        if target == SAME and self._subject is not None:
            return [self._subject]
        majority = self._majority()
        leaders = [host for host in majority if (status := status_of(host)) and status.leader == host.replica]
        preferred = {
            LEADER: leaders,
            SEQUENCER: leaders,
            FOLLOWER: [host for host in majority if host not in leaders],
            OTHER: [host for host in majority if host is not self._subject],
        }
        chosen = self._draw.choice(preferred.get(target) or majority or self._cluster.all_members())
        if target != OTHER:
            self._subject = chosen
        return [chosen]

    def cut(self, center: Host, shape: str, *, hold: bool) -> None:
        """Replace the previous cut by one around ``center``, in one of the shapes of `CUTS`.

        Its companions are followers of the previous majority, so consecutive majorities overlap as little as possible.
        """
        followers = [
            host
            for host in self._majority()
            if host is not center and not ((status := status_of(host)) and status.leader == host.replica)
        ]
        self._draw.shuffle(followers)
        followers.sort(key=lambda host: not host.up)  # a replica that is restarting stays in the quorum
        spare = len(self._cluster.members()) - len(self._cluster.all_members()) // 2 - 1
        self.reconnect()
        self._minority = [center, *followers[: 0 if shape == "alone" else max(0, spare - 1)]]
        others = [host for host in self._cluster.hosts.values() if host not in self._minority]
        self._blocked = [(one.replica, other.replica) for one in self._minority for other in others]
        if shape != "mute":
            self._blocked += [(other, one) for one, other in self._blocked]
        self._cluster.network.block(self._blocked, hold=hold)

    def reconnect(self) -> None:
        """End the current cut."""
        self._cluster.network.unblock(self._blocked)
        self._minority, self._blocked = [], []
