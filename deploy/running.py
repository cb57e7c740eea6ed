"""The replicas of a cluster in a folder: brought up, looked at, disturbed, taken down."""

from __future__ import annotations

import shutil
import time
from collections.abc import Mapping, Sequence

import msgspec

from deploy import admin, shaping
from deploy.described import ClusterError, Described, one_line
from deploy.drivers.docker import place_address
from deploy.layout import (
    PlaceLayout,
    ReplicaLayout,
)
from deploy.shaping import LinkRoundTrip
from deploy.topology import load_topology

READY_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 15.0
ANSWER_TIMEOUT_S = 20.0
"""How long a process that has just been started may take until it answers."""
POLL_S = 0.05


class ReplicaStatus(msgspec.Struct, kw_only=True):
    """What `Cluster.status` tells of one replica. ``problem`` says why it is not ready, in words."""

    replica: int
    running: bool
    client: str
    peer: str
    region: str = ""
    ready: bool = False
    role: str = ""
    leader: int = 0
    epoch: int = 0
    ballot: str = ""
    applied: int = 0
    decided: int = 0
    revision: int = 0
    disk: str = ""
    sync_mode: str = ""
    durability: str = ""
    snapshot_frontier: int = 0
    log_first: int = 0
    problem: str = ""


class Running(Described):
    """A cluster whose replicas can be started and stopped."""

    # --------------------------------------------------------------------------------------------------- whole cluster

    def up(self, *, wait: bool = True, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Start every replica that is not running; with ``wait``, return once all of them serve."""
        with one_line():
            self._driver.check(self.layout)
        for replica in self.layout.replicas:
            if not self._driver.alive(self.folder, replica):
                self._start(replica)
        if wait:
            self.wait_ready(timeout_s=timeout_s)
            self.apply_topology()
            self._apply_partition()

    def down(self, *, timeout_s: float = STOP_TIMEOUT_S) -> list[int]:
        """Shut every replica down and take away what was made for the cluster; returns those that had to be killed.

        The data stays. Works on whatever there is: a cluster that came up only in part, or whose tool has crashed.
        """
        killed = [replica.replica for replica in self.layout.replicas if not self._stop(replica, timeout_s)]
        self._release(wipe=False)
        return killed

    def remove(self) -> None:
        """Delete the folder and the data. Raises unless everything is down."""
        running = [str(r.replica) for r in self.layout.replicas if self._driver.alive(self.folder, r)]
        if running:
            raise ClusterError(f"replicas {', '.join(running)} are running: take the cluster down first")
        self._release(wipe=True)
        shutil.rmtree(self.folder)

    def discard_volumes(self) -> None:
        """Delete the data that lies outside the folder, which stays. Call it when everything is down."""
        self._release(wipe=True)

    def abandon(self) -> None:
        """End a cluster that never came up: kill what runs, and delete all of it."""
        for replica in self.layout.replicas:
            self._stop(replica, 0.0)
        self.remove()

    def _release(self, *, wipe: bool) -> None:
        with one_line():
            self._driver.release(self.folder, self.layout, wipe=wipe)
        self.layout.groups = []
        self.layout.places = []
        self._save(groups=True)

    def status(self) -> list[ReplicaStatus]:
        """One entry a replica, running or not."""
        alarms: dict[int, str] = {}
        found = [self._status(replica, alarms) for replica in self.layout.replicas]
        for status in found:
            if not status.ready and status.replica in alarms:
                status.problem = alarms[status.replica]
        return found

    def leader(self) -> int | None:
        """The replica that says that it leads, the latest epoch and ballot first; None when none does."""
        leading = [s for s in self.status() if s.ready and s.leader == s.replica]
        return max(leading, key=lambda s: (s.epoch, s.decided)).replica if leading else None

    def wait_ready(
        self, replicas: Sequence[int] | None = None, *, timeout_s: float = READY_TIMEOUT_S
    ) -> list[ReplicaStatus]:
        """Wait until these replicas (all, by default) serve. A replica that dies meanwhile ends the wait at once."""
        wanted = set(replicas) if replicas is not None else {r.replica for r in self.layout.replicas}
        deadline = time.monotonic() + timeout_s
        while True:
            found = [s for s in self.status() if s.replica in wanted]
            dead = [s for s in found if not s.running]
            if dead:
                raise ClusterError("; ".join(self._obituary(s.replica) for s in dead))
            if all(s.ready for s in found):
                return found
            if time.monotonic() > deadline:
                late = "; ".join(f"replica {s.replica}: {s.problem or 'not ready'}" for s in found if not s.ready)
                raise ClusterError(f"not ready after {timeout_s:g} s: {late}")
            time.sleep(POLL_S)

    def apply_topology(self, replicas: Sequence[int] | None = None) -> None:
        """Shape the links of these replicas (all that run, by default) as the topology says. Faults stay."""
        if not self.layout.topology:
            return
        with one_line():
            topology = load_topology(self.layout.topology)
            if not topology.shaped:
                return
            if replicas is None or not self.layout.shaped_by:
                self.layout.shaped_by, note = shaping.choose(self._driver, self.folder, self.layout)
                if note and note not in self.notes:
                    self.notes.append(note)
            shaping.shape(self._driver, self.folder, self.layout, topology, self._entries(replicas), access=self.access)
            if replicas is None:
                shaping.shape_places(self._driver, self.folder, self.layout, topology)
        self._save()

    def _entries(self, replicas: Sequence[int] | None) -> list[ReplicaLayout]:
        wanted = self._running() if replicas is None else replicas
        return [each for each in self.layout.replicas if each.replica in wanted]

    def place_clients(self, regions: Sequence[str]) -> str:
        """Make a place for clients in each of these regions, in the cluster's own network, with the region's links.

        A place that is there stays; all are taken away with the cluster. Returns why clients run on this machine
        instead, in words, and then there are no places; empty when there are.
        """
        if not self._driver.device:
            return f"replicas under driver {self.layout.driver!r} share the network of this machine"
        known = {place.region: place for place in self.layout.places}
        with one_line():
            for region in regions:
                if region not in known:
                    number = len(known)
                    known[region] = PlaceLayout(
                        region=region,
                        address=place_address(self.layout, number),
                        unit=f"synod-{self.layout.cluster[:8]}-clients-{number + 1}",
                    )
            added = len(known) > len(self.layout.places)
            for place in known.values():
                if refused := self._driver.make_place(self.layout, place):
                    return refused
        self.layout.places = list(known.values())
        self._save()
        if added:
            self.apply_topology()
        return ""

    def python_in(self, region: str, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
        """The command that runs Python with these arguments in the place for clients of that region, with our standard
        streams. Who runs there is to end when its standard input does."""
        place = next(place for place in self.layout.places if place.region == region)
        with one_line():
            return self._driver.python_in(place, arguments, environment)

    def round_trips(self) -> list[LinkRoundTrip]:
        """What the topology declares between each two replicas, and what is measured now."""
        with one_line():
            topology = load_topology(self.layout.topology) if self.layout.topology else None
            return shaping.measure(self.layout, topology, access=self.access)

    def partition(self, groups: Sequence[Sequence[int]]) -> None:
        """Let no message cross between these groups of replicas, or those that none of them names (each by itself).

        Clients still reach everybody. Stays until `heal`, also over restarts of replicas.
        """
        named = [replica for group in groups for replica in group]
        if len(set(named)) != len(named):
            raise ClusterError("a partition's groups have no replica in common")
        with one_line():
            for replica in named:
                self.layout.replica(replica)
        self._set_groups([sorted(group) for group in groups])

    def heal(self) -> None:
        """End the partition."""
        self._set_groups([])

    def _set_groups(self, groups: list[list[int]]) -> None:
        self.layout.groups = groups
        self._save(groups=True)  # first: what starts meanwhile keeps to it
        failures = []
        for entry in self._entries(None):
            try:
                self._wait_answering(entry, ANSWER_TIMEOUT_S)  # it may be starting
                with one_line():
                    shaping.partition(self._driver, self.folder, self.layout, [entry], access=self.access)
            except ClusterError as error:
                if self._driver.alive(self.folder, entry):
                    failures.append(f"replica {entry.replica}: {error}")
        if failures:
            raise ClusterError(
                f"done but for {'; '.join(failures)}: the same command, given again, does the rest, and so does a "
                "restart of the replica"
            )

    def _apply_partition(self, replicas: Sequence[int] | None = None) -> None:
        """Cut these replicas off as the partition says at the end of this: another command may change it meanwhile."""
        applied: list[list[int]] = []
        while (groups := self._recorded().groups) != applied:
            self.layout.groups = applied = groups
            with one_line():
                shaping.partition(self._driver, self.folder, self.layout, self._entries(replicas), access=self.access)

    # ----------------------------------------------------------------------------------------------------- one replica

    def start(self, replica: int, *, wait: bool = True, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Start one replica; with a topology, its links are shaped as soon as it answers."""
        with one_line():
            entry = self.layout.replica(replica)
        self._start(entry)
        if self.layout.topology or self._recorded().groups:
            self._wait_answering(entry, timeout_s)
            self.apply_topology([replica])
            self._apply_partition([replica])
        if wait:
            self.wait_ready([replica], timeout_s=timeout_s)

    def stop(self, replica: int, *, timeout_s: float = STOP_TIMEOUT_S) -> bool:
        """Shut one replica down; False when it had to be killed."""
        with one_line():
            entry = self.layout.replica(replica)
        clean = self._stop(entry, timeout_s)
        self._save()
        return clean

    def kill(self, replica: int) -> None:
        """``kill -9``."""
        with one_line():
            self._driver.kill(self.folder, self.layout.replica(replica))
        self._save()

    def pause(self, replica: int) -> None:
        """Take the replica's processor away."""
        with one_line():
            self._driver.pause(self.folder, self.layout.replica(replica))

    def resume(self, replica: int) -> None:
        """Undo `pause`."""
        with one_line():
            self._driver.resume(self.folder, self.layout.replica(replica))

    def restart(self, replica: int, *, wait: bool = True, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Shut one replica down if it runs, and start it again from its data."""
        self.stop(replica)
        self.start(replica, wait=wait, timeout_s=timeout_s)

    def log_tail(self, replica: int, lines: int = 20) -> list[str]:
        """The last lines that the replica printed."""
        with one_line():
            return self._driver.log_tail(self.folder, self.layout.replica(replica), lines)

    # -------------------------------------------------------------------------------------------------------- internal

    def _running(self) -> list[int]:
        """Those that run: one that is down is shaped when it starts, and nobody waits for it."""
        return [each.replica for each in self.layout.replicas if self._driver.alive(self.folder, each)]

    def _start(self, replica: ReplicaLayout) -> None:
        with one_line():
            self._driver.start(self.folder, self.layout, replica)
        self._save()

    def _stop(self, replica: ReplicaLayout, timeout_s: float) -> bool:
        with one_line():
            return self._driver.stop(self.folder, replica, timeout_s)

    def _wait_answering(self, replica: ReplicaLayout, timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        while True:
            try:
                admin.status(replica.client, timeout_s=1.0, access=self.access)
                return
            except admin.AdminError as error:
                if not self._driver.alive(self.folder, replica):
                    raise ClusterError(self._obituary(replica.replica)) from None
                if time.monotonic() > deadline:
                    raise ClusterError(f"{error} ({timeout_s:g} s after its start)") from None
            time.sleep(POLL_S)

    def _status(self, replica: ReplicaLayout, alarms: dict[int, str]) -> ReplicaStatus:
        """``alarms`` is entered what the replica says has to be done about others."""
        found = ReplicaStatus(
            replica=replica.replica,
            running=self._driver.alive(self.folder, replica),
            client=replica.client,
            peer=replica.peer,
            region=replica.region,
        )
        if not found.running:
            found.problem = "not running"
            return found
        try:
            reply = admin.status(replica.client, timeout_s=2.0, access=self.access)
        except admin.AdminError as error:
            found.problem = str(error)
            return found
        if (reply.cluster, reply.replica) != (self.layout.cluster, replica.replica):
            found.problem = f"{replica.client} is answered by replica {reply.replica} of cluster {reply.cluster}"
            return found
        alarms.update({member.replica: member.alarm for member in reply.members if member.alarm})
        for name in (*found.__struct_fields__[5:],):
            setattr(found, name, getattr(reply, name))
        return found

    def _obituary(self, replica: int) -> str:
        lines = [line for line in self.log_tail(replica, 5) if line.strip()]
        return f"replica {replica} is not running; its last line: {lines[-1] if lines else '(it printed nothing)'}"
