"""The fault schedule in virtual time: the counterpart of `bench.runs.faults.Timeline`.

A restart takes no time besides replaying the log. A partition separates replicas from each other, not from clients.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from bench.results import FaultEvent
from bench.suites.faults import CRASHES, ON_DISKS, ON_LINKS, Fault
from replica.simulation.environment.world import World
from replica.transport.faults import NO_FAULT, LinkFault

KINDS: Final = ("kill", "crash", "pause", "partition", "power-off", *sorted(ON_LINKS), *sorted(ON_DISKS), "heal")


class Condition(NamedTuple):
    """What the active faults together do to one replica."""

    down: bool
    powered_off: bool
    paused: bool
    sync_delay_s: float
    sides: tuple[bool, ...]
    """Its side of each partition. Replicas are connected if all their sides are the same."""
    links: Mapping[int, LinkFault]
    """The faults on its outgoing links, by peer."""


class _ActiveFault(NamedTuple):
    fault: Fault
    event: FaultEvent
    replicas: tuple[int, ...]


class FaultInjector:
    """Follows a run's fault schedule, and calls ``apply`` with every replica's condition after each change."""

    def __init__(
        self,
        world: World,
        start: float,
        *,
        regions: Mapping[int, str],
        leader: Callable[[], int],
        apply: Callable[[Mapping[int, Condition]], None],
    ) -> None:
        self.events: list[FaultEvent] = []
        self._world = world
        self._start = start
        self._regions = regions
        self._leader = leader
        self._apply = apply
        self._active: list[_ActiveFault] = []

    def schedule(self, faults: Sequence[Fault], end: float) -> None:
        """Schedule the faults of a run, and heal the remaining ones at its ``end``."""
        for fault in faults:
            if self._start + fault.at_s < end:
                self._world.at(self._start + fault.at_s, self._inject, fault)
        self._world.at(end, self._heal)

    def _inject(self, fault: Fault) -> None:
        event = FaultEvent(at_s=fault.at_s, kind=fault.kind, detail=fault.text(), address=fault.address_state())
        self.events.append(event)
        if fault.kind == "heal":
            self._heal()
            return
        replicas = self._resolve(fault)
        if not replicas:
            event.error = f"there is no {fault.replica}"
            return
        if fault.replica:
            (event.replica,) = replicas
        if fault.peer:
            event.peer = self._identify(fault, fault.peer, other_than=event.replica)
            if event.peer in {0, event.replica}:
                event.error = f"replica {event.replica} has no link to {fault.peer}"
                return
        role = f" ({fault.replica})" if isinstance(fault.replica, str) else ""
        event.detail = replace(fault, replica=event.replica, peer=event.peer).text() + role
        event.lost_regions = fault.lost_regions(replicas, self._regions)
        self._active.append(_ActiveFault(fault, event, replicas))
        self._update()
        if fault.for_s:
            self._world.after(fault.for_s, self._heal, event)

    def _resolve(self, fault: Fault) -> tuple[int, ...]:
        if fault.region:
            return tuple(replica for replica, region in self._regions.items() if region == fault.region)
        replica = self._identify(fault, fault.replica)
        return (replica,) if replica else fault.group

    def _identify(self, fault: Fault, named: int | str, *, other_than: int = 0) -> int:
        """Return the id of a replica that may be named by its role; 0 if none has that role."""
        if isinstance(named, int):
            return named
        leader = self._leader()
        if named == "leader" or not leader:
            return leader
        others = [replica for replica in self._regions if replica not in {leader, other_than}]
        return fault.choose_follower(others, leader, [(each.fault, each.replicas) for each in self._active])

    def _heal(self, only: FaultEvent | None = None) -> None:
        for active in self._active:
            if only is None or active.event is only:
                active.event.until_s = self._world.now - self._start
        self._active = [active for active in self._active if active.event.until_s is None]
        self._update()

    def _update(self) -> None:
        self._apply({replica: self._condition_of(replica) for replica in self._regions})

    def _condition_of(self, replica: int) -> Condition:
        own = [active.fault for active in self._active if replica in active.replicas]
        return Condition(
            down=any(fault.kind in CRASHES for fault in own),
            powered_off=any(fault.kind == "power-off" for fault in own),
            paused=any(fault.kind == "pause" for fault in own),
            sync_delay_s=sum(fault.sync_delay_s for fault in own),
            sides=tuple(replica in active.replicas for active in self._active if active.fault.kind == "partition"),
            links=self._link_faults_of(replica),
        )

    def _link_faults_of(self, replica: int) -> dict[int, LinkFault]:
        links: dict[int, LinkFault] = {}
        for fault, event, replicas in self._active:
            if fault.kind in ON_LINKS and replica in replicas:
                added = LinkFault(blocked=fault.kind == "drop", delay_s=fault.delay_ms / 1000, loss=fault.loss)
                for peer in [event.peer] if event.peer else self._regions.keys() - {replica}:
                    links[peer] = links.get(peer, NO_FAULT).combined(added)
        return links
