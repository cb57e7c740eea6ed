"""EPaxos execution: delivers decided instances in an order that respects dependencies and is the same on all replicas.

An instance is executed once its decision is durable here and each dependency is executed or in the same strongly
connected component. A component is executed as a whole, by (space, number). Any two interfering instances are joined by
a dependency, so every replica executes them in the same order. A component is delivered in one step, so that no state
or snapshot contains only part of it: the remainder would be ordered differently.

Finding an instance's dependencies requires every value that they cover. A missing value or decision is recorded as a
*blocker*. Instances that wait for it are examined again when it arrives, and recovery and catch-up handle blockers
first.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replica.consensus.interface import Deliver

from .graph import ExecutionBlocked, components
from .instance import Instance
from .instances import Instances
from .messages import InstanceId
from .state import EPaxosState

DELIVER_TIMER: Final = "deliver"

DELIVER_INSTANCES_MAX: Final = 1024
"""Instances delivered in one step, plus at most one component; the next step continues."""

DELIVER_BYTES_MAX: Final = 16 << 20
"""Bytes of values delivered in one step, plus at most one component."""


class Execution:
    """Delivers decided instances once their dependencies allow it."""

    def __init__(self, state: EPaxosState, instances: Instances) -> None:
        self._state = state
        self._instances = instances
        self._deciding: deque[Instance] = deque()
        """Instances whose decision is not yet durable."""
        self._candidates: deque[InstanceId] = deque()
        self._waiting: dict[InstanceId, InstanceId] = {}
        """The blocker of each waiting instance."""
        self._waiters: dict[InstanceId, list[InstanceId]] = {}
        self._done = 0
        self._done_bytes = 0
        instances.on_learned = self.release

    @property
    def blockers(self) -> list[InstanceId]:
        """The instances that block execution, in the order in which they were found."""
        return list(self._waiters)

    def restart(self) -> None:
        """Examine all decided, unexecuted instances again."""
        self._waiting.clear()
        self._waiters.clear()
        self._candidates.clear()
        durable = self._state.durable
        for space in self._instances.spaces:
            for number in sorted(space.live):
                instance = space.live[number]
                if instance.decided and instance.ticket <= durable:
                    self._candidates.append(instance.id)

    def decided(self, instance: Instance) -> None:
        """Queue an instance that was decided in this step."""
        self._deciding.append(instance)

    def release(self, blocker: InstanceId) -> None:
        """Requeue the instances that wait for ``blocker``, whose value or decision has arrived."""
        for name in self._waiters.pop(blocker, ()):
            if self._waiting.get(name) == blocker:
                del self._waiting[name]
                self._candidates.append(name)

    def advance(self) -> None:
        """Deliver as far as possible."""
        durable, deciding = self._state.durable, self._deciding
        while deciding and deciding[0].ticket <= durable:
            instance = deciding.popleft()
            self._candidates.append(instance.id)
            self.release(instance.id)
        self._done = self._done_bytes = 0
        find, waiting, candidates = self._instances.find, self._waiting, self._candidates
        while candidates:
            if self._done >= DELIVER_INSTANCES_MAX or self._done_bytes >= DELIVER_BYTES_MAX:
                self._state.timer(DELIVER_TIMER, self._state.now)
                return
            name = candidates.popleft()
            candidate = find(*name)
            if candidate is None or name in waiting:
                continue
            try:
                for component in components(candidate, self._edges_or_blocker):
                    self._deliver(component)
            except ExecutionBlocked as blocked:
                self._waiters.setdefault(blocked.of, []).extend(blocked.names)
                for name in blocked.names:
                    waiting[name] = blocked.of

    def _edges_or_blocker(self, instance: Instance) -> InstanceId | list[Instance]:
        if not instance.decided or instance.ticket > self._state.durable:
            return instance.id
        return [] if instance.noop else self._dependencies_of(instance)

    def _dependencies_of(self, instance: Instance) -> InstanceId | list[Instance]:
        blocker = self._waiting.get(instance.id)
        if blocker is not None:
            return blocker
        instances = self._instances
        for number, space in zip(instance.dependencies, instances.spaces, strict=True):
            if number > space.known:
                return (space.replica, space.known + 1)
        return instances.pending.edges(instance)

    def _deliver(self, component: list[Instance]) -> None:
        state, deliveries = self._state, self._state.effects.deliveries
        if len(component) > 1:
            state.counters["entangled"] += len(component)
        for instance in component:
            deliveries.append(Deliver(instance.number, () if instance.noop else instance.commands, str(instance.space)))
            self._instances.execute(instance)
            if instance.value is not None:
                self._done_bytes += len(instance.value)
        self._done += len(component)
        state.counters["executed"] += len(component)

    def check(self) -> None:
        """Assert that every waiting instance is known and that its blocker really blocks."""
        durable = self._state.durable
        for name, blocker in self._waiting.items():
            assert self._instances.find(*name) is not None, f"{name} waits and is not known"
            assert name in self._waiters.get(blocker, ()), f"{name} waits for {blocker}, which does not know"
        for blocker in self._waiters:
            space = self._instances.by_member[blocker[0]]
            assert not space.has_executed(blocker[1]), f"{blocker} blocks although it was executed"
            instance = space.live.get(blocker[1])
            assert instance is None or not instance.decided or instance.ticket > durable
