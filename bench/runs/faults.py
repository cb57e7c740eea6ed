"""Injects scheduled faults into a running cluster and records what happened.

The replicas themselves inject link and disk faults (`Admin.InjectFaults`), and must be started with fault injection
enabled. That call replaces all of a replica's faults, so the full set is tracked here and resent: overlapping faults
add up, and healing one leaves the others. Partitions separate replicas from each other, not clients from replicas.
Where replicas have their own networks, the kernel enforces partitions, in the same way for Synod and etcd. It also
delays the syncs of a cluster that was created with ``disk_faults``; only such a cluster can have a hung disk.

A power-off freezes the process, and kills it only just before its restart. A kill at once would close its sockets, and
tell its peers what a lost machine cannot. This machine's page cache survives, so no write is lost.

`Timeline` records actual times, the replica that ``leader`` resolved to, and errors. A fault that cannot be injected is
recorded with its error and never ends the run.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import itertools
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol, cast

import msgspec

from bench.results import FaultEvent
from bench.suites.faults import CRASHES, ON_DISKS, ON_LINKS, RECONFIGURATIONS, Fault, FaultError, parse_faults
from deploy import Cluster, ClusterError, ClusterLayout
from deploy.administration import admin
from deploy.emulation.topology import load_topology
from replica.system.threads import run_to_completion
from replica.wire.v1 import admin_pb2

LEADER_WAIT_S: Final = 5.0
"""How long a fault that targets the leader waits for one to be elected."""

RESTART_TIMEOUT_S: Final = 30.0

POLL_S: Final = 0.05

_ON_PROCESSES = CRASHES | {"stop", "pause"}


class ProcessControl(Protocol):
    """The part of a `Cluster` that process faults need. Its methods raise `ClusterError`."""

    @property
    def layout(self) -> ClusterLayout: ...
    def leader(self) -> int | None: ...
    def start(self, replica: int, /, *, wait: bool, timeout_s: float) -> object: ...
    def wait_ready(self, replicas: list[int], /, *, timeout_s: float) -> object: ...
    def kill(self, replica: int, /) -> object: ...
    def stop(self, replica: int, /) -> object: ...
    def pause(self, replica: int, /) -> object: ...
    def resume(self, replica: int, /) -> object: ...


class _ActiveFault(msgspec.Struct):
    """An injected fault with its resolved targets and its event record."""

    fault: Fault
    event: FaultEvent
    replica: int = 0
    peer: int = 0


def make_timeline(tables: Sequence[Mapping[str, Any] | str], cluster: Cluster) -> Timeline:
    """Build the fault timeline for a run against ``cluster``. Raises `FaultError`."""
    faults = parse_faults(tables, replicas=len(cluster.layout.replicas))
    injected = [fault.kind for fault in faults if fault.injected and not _by_kernel(fault, cluster)]
    if injected and not cluster.layout.node.get("enable_fault_injection"):
        kind = injected[0]
        raise FaultError(f"kind: {kind} needs replicas that were started with enable_fault_injection = true")
    if not cluster.layout.disk_faults and any(fault.kind == "hung-disk" for fault in faults):
        raise FaultError("kind: hung-disk needs a cluster that was created with disk_faults=True")
    return Timeline(faults, cluster)


def _by_kernel(fault: Fault, cluster: Cluster) -> bool:
    if fault.kind in ON_DISKS:
        return cluster.layout.disk_faults
    return fault.kind == "partition" and cluster.layout.driver != "process"


def partition_groups(members: Sequence[int], sides: Sequence[Sequence[int]]) -> list[list[int]]:
    """Return the groups that overlapping partitions leave connected; each of ``sides`` is one side of a partition."""
    groups: dict[tuple[bool, ...], list[int]] = {}
    for member in members:
        groups.setdefault(tuple(member in side for side in sides), []).append(member)
    return list(groups.values()) if len(groups) > 1 else []


class Timeline:
    """Injects faults at their scheduled times. Cluster calls run on a worker thread, one at a time, in order."""

    def __init__(
        self, faults: Sequence[Fault], cluster: ProcessControl, *, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._members = cluster
        self._cluster = cast("Cluster", cluster)  # for the other faults, which a target without a `Cluster` refuses
        self._clock = clock
        self._pending = list(faults)
        self._order = itertools.count()
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        for fault in faults:
            self._schedule(fault.at_s, lambda fault=fault: self._inject(fault))  # type: ignore[misc]
        self._active: list[_ActiveFault] = []
        self.unreachable: set[int] = set()
        """The replicas that a fault has killed or paused. They get the other faults when they return."""
        self._outdated: set[int] = set()
        """Those of them whose other faults have changed meanwhile."""
        self._events: list[FaultEvent] = []
        self._run_start = 0.0
        self._task: asyncio.Task[None] | None = None

    async def start(self, run_start: float) -> None:
        """Start the timeline in the background."""
        self._run_start = run_start
        self._task = asyncio.get_running_loop().create_task(self._run(), name="faults")

    async def stop(self) -> None:
        """Cancel pending faults, heal the active ones, and wait until restarted replicas are ready."""
        if self._task is not None:
            ended_s = self._now()
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
            self._task = None
            # A slow restart or reconfiguration holds up the faults after it. The run must not pass for one with them.
            error = "an earlier fault or its healing was still in progress when the run ended"
            self._events += [
                FaultEvent(at_s=fault.at_s, kind=fault.kind, detail=fault.text(), error=error)
                for fault in self._pending
                if fault.at_s < ended_s
            ]
        self._due.clear()
        await run_to_completion(lambda: self._heal_all(wait=True))

    def events(self) -> list[FaultEvent]:
        """Return the events so far, in order."""
        return list(self._events)

    async def _run(self) -> None:
        while self._due:
            at_s, _, _ = self._due[0]
            await asyncio.sleep(max(0.0, self._run_start + at_s - self._clock()))
            _, _, action = heapq.heappop(self._due)
            # Shielded: a call that has begun is finished before anything is healed.
            work = asyncio.ensure_future(asyncio.to_thread(action))
            try:
                await asyncio.shield(work)
            except asyncio.CancelledError:
                await work
                raise

    def _schedule(self, at_s: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._due, (at_s, next(self._order), action))

    def _now(self) -> float:
        return self._clock() - self._run_start

    # ----- below here: on a worker thread

    def _inject(self, fault: Fault) -> None:
        self._pending.remove(fault)
        event = FaultEvent(at_s=self._now(), kind=fault.kind, detail=fault.text())
        event.late_s = max(0.0, event.at_s - fault.at_s)
        event.address = fault.address_state(outlives_process=self._members.layout.address_outlives_process)
        self._events.append(event)
        if fault.kind == "heal":
            self._heal_all(wait=False)
            return
        if fault.region:
            self._inject_in_region(fault, event)
            return
        active = _ActiveFault(fault=fault, event=event)
        try:
            active.replica = event.replica = self._resolve(fault, fault.replica)
            active.peer = event.peer = self._resolve(fault, fault.peer, other_than=active.replica)
            if active.peer and active.peer == active.replica:
                raise ClusterError(f"replica {active.replica} has no link to {fault.peer}")
            event.detail = self._detail(fault, active)
            event.at_s = self._now()  # a role may have had to wait for an election
            event.late_s = max(0.0, event.at_s - fault.at_s)
            if fault.kind == "partition" and active.replica:
                active = _ActiveFault(msgspec.structs.replace(fault, replica=0, group=(active.replica,)), event)
            if fault.kind in RECONFIGURATIONS:
                self._reconfigure(active)
                return
            self._apply(active)
        except (ClusterError, admin.AdminError) as error:
            event.error = str(error)
            return
        event.lost_regions = fault.lost_regions(fault.group or (event.replica,), self._regions())
        event.at_s = min(event.at_s, self._now())
        event.applied = True
        self._active.append(active)
        self._schedule_healing([active], fault.for_s)

    def _inject_in_region(self, fault: Fault, event: FaultEvent) -> None:
        """Apply a fault to a region's current members, as one event."""
        members = tuple(entry.replica for entry in self._members.layout.replicas if entry.region == fault.region)
        if not members:
            event.error = f"no replica is in {fault.region}"
            return
        if fault.kind == "partition":
            parts = [_ActiveFault(msgspec.structs.replace(fault, region="", group=members), event)]
        else:
            parts = [_ActiveFault(fault, event, replica) for replica in members]
        for part in parts:
            try:
                self._apply(part)
            except (ClusterError, admin.AdminError) as error:
                event.error = str(error)
            else:
                event.applied = True
                self._active.append(part)
        event.lost_regions = [] if event.error else fault.lost_regions(members, self._regions())
        self._schedule_healing(parts, fault.for_s)

    def _regions(self) -> dict[int, str]:
        return {entry.replica: entry.region for entry in self._members.layout.replicas}

    def _schedule_healing(self, parts: list[_ActiveFault], after_s: float) -> None:
        """Heal the parts of one fault after a time; with 0, they last until the run ends."""
        due_s, event = self._now() + after_s, parts[0].event

        def heal() -> None:
            if any(part in self._active for part in parts):
                event.late_s = max(event.late_s, self._now() - due_s)
            self._heal(parts, wait=False)

        if after_s:
            self._schedule(due_s, heal)

    def _detail(self, fault: Fault, active: _ActiveFault) -> str:
        named = msgspec.structs.replace(fault, replica=active.replica, peer=active.peer)
        role = f" ({fault.replica})" if isinstance(fault.replica, str) else ""
        return named.text() + role

    def _resolve(self, fault: Fault, named: int | str, *, other_than: int = 0) -> int:
        if isinstance(named, int):
            return named
        deadline = self._clock() + LEADER_WAIT_S
        while (leader := self._members.leader()) is None:
            if self._clock() > deadline:
                raise ClusterError(f"no replica led within {LEADER_WAIT_S:g} s, so the {named} could not be identified")
            time.sleep(POLL_S)
        if named == "leader":
            return leader
        others = [entry.replica for entry in self._members.layout.replicas if entry.replica not in {leader, other_than}]
        if not others:
            raise ClusterError("there is no follower")
        active = [(each.fault, each.fault.group or (each.replica,)) for each in self._active]
        return fault.choose_follower(others, leader, active)

    def _reconfigure(self, change: _ActiveFault) -> None:
        """Change the membership or the protocol, and record when the change was complete."""
        joined = 0
        match change.fault.kind:
            case "add":
                layout = self._members.layout  # without a region, the new member would be close to all others
                region = load_topology(layout.topology).region_of(len(layout.replicas)) if layout.topology else ""
                joined = self._cluster.add(region=region)
            case "replace":
                joined = self._cluster.replace(change.replica)
            case "remove":
                self._cluster.remove_member(change.replica)
            case _:
                # An experiment may want extreme timeouts, and its cluster is temporary.
                self._cluster.switch_protocol(change.fault.protocol, change.fault.options, force=True)
        change.event.until_s = self._now()
        # The faults of a former member end with it; healing them would restart it.
        for active in [each for each in self._active if change.replica and each.replica == change.replica]:
            active.event.until_s = self._now()
            self._active.remove(active)
        if joined:
            change.event.detail += f" {joined}" if change.fault.kind == "add" else f" with {joined}"
            if injected := [each for each in self._active if each.fault.injected]:
                self._send_faults(self._active, injected)

    def _active_at(self, replica: int, kind: str) -> list[_ActiveFault]:
        return [each for each in self._active if each.replica == replica and each.fault.kind == kind]

    def _apply(self, active: _ActiveFault) -> None:
        # A powered-off process is only frozen. Healing any other fault of that process would bring it back early.
        if active.fault.kind in _ON_PROCESSES and self._active_at(active.replica, "power-off"):
            raise ClusterError(f"replica {active.replica} is powered off")
        match active.fault.kind:
            case "kill" | "crash":
                self._members.kill(active.replica)
            case "stop":
                self._members.stop(active.replica)
            case "power-off" if pauses := self._active_at(active.replica, "pause"):
                for pause in pauses:
                    pause.event.until_s = self._now()
                    self._active.remove(pause)
            case "pause" | "power-off":
                self._members.pause(active.replica)
            case _:
                try:
                    self._send_faults([*self._active, active], [active])
                except ClusterError:
                    # Roll back a partial injection, which would otherwise never be healed.
                    with contextlib.suppress(ClusterError):  # an unreachable replica has no faults either
                        self._send_faults(self._active, [active])
                    raise
                return
        self.unreachable.add(active.replica)

    def _heal_all(self, *, wait: bool) -> None:
        self._heal(list(self._active), wait=wait)

    def _heal(self, healed: list[_ActiveFault], *, wait: bool) -> None:
        healed = [active for active in healed if active in self._active]
        if not healed:
            return
        self._active = [active for active in self._active if active not in healed]
        started = []
        # Disks first: a replica cannot restart on a hung one.
        for active in sorted(healed, key=lambda active: active.fault.kind not in ON_DISKS):
            try:
                if active.fault.kind == "power-off":
                    self._members.kill(active.replica)
                if active.fault.kind in {*CRASHES, "stop"}:
                    self._members.start(active.replica, wait=False, timeout_s=RESTART_TIMEOUT_S)
                    started.append(active.replica)
                elif active.fault.kind == "pause":
                    self._members.resume(active.replica)
                else:
                    self._send_faults(self._active, [active])
            except (ClusterError, admin.AdminError) as error:
                active.event.error = f"healing failed: {error}"
            else:
                active.event.until_s = self._now()
        returned = self.unreachable - {each.replica for each in self._active if each.fault.kind in _ON_PROCESSES}
        members = {entry.replica for entry in self._members.layout.replicas}
        outdated = returned & self._outdated & members
        self.unreachable -= returned
        self._outdated -= returned
        for replica in sorted({*started, *outdated}):
            try:
                self._reapply_faults(replica)
            except (ClusterError, admin.AdminError) as error:
                healed[-1].event.error = f"replica {replica} restarted without the active faults: {error}"
        if wait and started:
            try:
                self._members.wait_ready(started, timeout_s=RESTART_TIMEOUT_S)
            except ClusterError as error:
                healed[-1].event.error = f"healing failed: {error}"

    def _reapply_faults(self, replica: int) -> None:
        """Send the active faults to a restarted replica, retrying until it listens or the timeout expires."""
        deadline = self._clock() + RESTART_TIMEOUT_S
        while True:
            try:
                self._send_faults_to(replica, self._active)
            except admin.AdminError as error:
                if not error.unreachable or self._clock() > deadline:
                    raise
                time.sleep(POLL_S)
            else:
                return

    def _send_faults(self, active: Sequence[_ActiveFault], changed: Sequence[_ActiveFault]) -> None:
        concerned: set[int] = set()
        for each in changed:
            if each.fault.kind in ON_DISKS and _by_kernel(each.fault, self._cluster):
                delay_s = sum(other.fault.sync_delay_s for other in active if other.replica == each.replica)
                self._cluster.slow_disk(each.replica, delay_s)
            elif _by_kernel(each.fault, self._cluster):
                members = [entry.replica for entry in self._members.layout.replicas]
                self._cluster.partition(partition_groups(members, [one.fault.group for one in active]))
            elif each.fault.kind == "partition":
                concerned.update(entry.replica for entry in self._members.layout.replicas)
            else:
                concerned.add(each.replica)
        problems = []
        self._outdated |= concerned & self.unreachable
        for replica in sorted(concerned - self.unreachable):
            try:
                self._send_faults_to(replica, active)
            except (ClusterError, admin.AdminError) as error:
                problems.append(f"replica {replica}: {error}")
        if problems:
            raise ClusterError("; ".join(problems))

    def _send_faults_to(self, replica: int, active: Sequence[_ActiveFault]) -> None:
        if not self._members.layout.node.get("enable_fault_injection"):
            return
        members = [entry.replica for entry in self._members.layout.replicas]
        inside = [each for each in active if not _by_kernel(each.fault, self._cluster)]
        request = faults_of(replica, members, [(each.fault, each.replica, each.peer) for each in inside])
        entry = self._members.layout.replica(replica)
        admin.inject_faults(entry.client, request)


def faults_of(
    replica: int, members: Sequence[int], active: Sequence[tuple[Fault, int, int]]
) -> admin_pb2.InjectFaultsRequest:
    """Build the request that sets all of one replica's faults.

    ``active`` holds each fault with its resolved replica and peer (0 for all peers).
    """
    links: dict[int, admin_pb2.LinkFault] = {}

    def link(peer: int) -> admin_pb2.LinkFault:
        return links.setdefault(peer, admin_pb2.LinkFault(peer=peer))

    request = admin_pb2.InjectFaultsRequest(heal=True)
    for fault, target, peer in active:
        if fault.kind == "partition":
            inside = replica in fault.group
            for other in members:
                if other != replica and (other in fault.group) != inside:
                    link(other).blocked = True
        elif target != replica:
            continue
        elif fault.kind == "slow-disk":
            request.sync_delay_ms += fault.delay_ms
        elif fault.kind in ON_LINKS:
            for other in [peer] if peer else [each for each in members if each != replica]:
                at = link(other)
                at.blocked = at.blocked or fault.kind == "drop"
                at.delay_ms += fault.delay_ms
                at.loss = 1 - (1 - at.loss) * (1 - fault.loss)
    request.links.extend(links[peer] for peer in sorted(links))
    return request
