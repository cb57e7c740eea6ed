"""Fault injector: applies each fault of a plan (crash, partition, disk or clock fault) to a simulated cluster."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import permutations
from typing import Final

from msgspec.structs import replace

from replica.consensus.interface import ReplicaId
from replica.simulation.cluster import Cluster
from replica.simulation.environment.network import LinkProfile
from replica.simulation.faults.disk_rollback import DiskRollback
from replica.simulation.faults.nemesis import Nemesis
from replica.simulation.faults.scenarios import (
    CRASH_POINTS,
    FOLLOWER,
    LAST_RECORD,
    LEADER,
    OTHER,
    SAME,
    SEQUENCER,
    TIMERS_LAST,
    Fault,
)
from replica.simulation.faults.switches import decode_switch
from replica.simulation.server.host import Host
from replica.simulation.server.profile import PendingCrash
from replica.simulation.server.rollback_check import is_detectable


class FaultInjector:
    """Injects the faults of one run. Each handler returns a description of its target, or "" if it had none."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.world = cluster.world
        self.network = cluster.network
        self.plan = cluster.plan
        self.draw = cluster.draw
        self._rollback_draw = cluster.world.generator("rollback")
        self.count = 0
        """Number of faults injected."""
        self.injected: list[tuple[float, str]] = []
        """Time and description of each injected fault."""
        self.last_target: ReplicaId = 0
        self._nemesis = Nemesis(cluster, self._inject_step)

    def _target(self, fault: Fault) -> Host | None:
        """Pick the host for a fault: the leader if it asks for that and there is one, otherwise any running host."""
        last = self._cluster.hosts.get(self.last_target)
        if fault.target == SAME and last is not None:
            return last if last.up else None
        leader = self._cluster.find_leader() if fault.target in {LEADER, SEQUENCER} else None
        if fault.target == SEQUENCER and leader and leader.process and leader.process.driver:
            leader = self._cluster.hosts.get(leader.process.driver.status().leader or 0)
        if leader is None:
            candidates = [host for host in self._cluster.hosts.values() if host.up]
            if fault.target in {OTHER, FOLLOWER}:
                spared = last if fault.target == OTHER else self._cluster.find_leader()
                candidates = [host for host in candidates if host is not spared]
            if not candidates:
                return None
            leader = candidates[self.draw.randrange(len(candidates))]
        if fault.target != OTHER:
            self.last_target = leader.replica
        return leader

    def inject(self, fault: Fault) -> None:
        """Inject a fault, if it has a target. A step of a move is queued until its trigger fires."""
        if self._cluster.healed:
            return
        if fault.trigger:
            self._nemesis.enqueue(fault)
            return
        target = _INJECTORS[fault.kind](self, fault)
        if target:
            self.count += 1
            self.injected.append((self.world.now, f"{fault.kind} {fault.detail}".strip()))
            self.world.count(f"fault: {fault.kind}")
            self.world.trace.log(self.world.now, "--", f"fault: {fault.kind} {fault.detail} on {target}", "fault")
        else:
            self.world.count("faults without a target")

    def _inject_step(self, step: Fault, host: Host) -> None:
        previous, self.last_target = self.last_target, host.replica
        self.inject(replace(step, trigger="", target=SAME))
        self.last_target = previous

    def _cut(self, fault: Fault) -> str:
        host = self._target(fault) or self._cluster.hosts.get(self.last_target)  # it may be restarting
        if host is None:
            return ""
        self._nemesis.cut(host, fault.detail, hold=bool(fault.number))
        return host.name

    def _reconnect(self, fault: Fault) -> str:
        self._nemesis.reconnect()
        return "all"

    def _crash(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or host.armed is not None:
            return ""
        kind, _, point = fault.detail.partition("/")
        host.armed = armed = PendingCrash(point, int(fault.number), kind == "power", fault.seconds)
        self.world.after(self.plan.unit_s, self._crash_anyway, host, armed)
        return host.name

    def _crash_anyway(self, host: Host, armed: PendingCrash) -> None:
        if host.armed is armed and host.process is not None:
            self.world.count("crashes at: no boundary")
            host.crash(power=armed.power, why="crash point not reached")
            self.world.after(armed.down_s, host.start)

    def _power_cut(self, fault: Fault) -> str:
        for host in list(self._cluster.hosts.values()):
            host.crash(power=True, why="power cut")
            self.world.after(fault.seconds * (0.5 + self.draw.random()), host.start)
        return "all"

    def _rolling_restart(self, fault: Fault) -> str:
        for index, host in enumerate(list(self._cluster.hosts.values())):
            self.world.after(index * fault.seconds * 2, self._restart, host, fault.seconds)
        return "all"

    def _restart(self, host: Host, seconds: float) -> None:
        if host.process is not None and not self._cluster.healed:
            host.shut_down()
            self.world.after(seconds, host.start)

    def _shut_down(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None:
            return ""
        self._restart(host, fault.seconds)
        return host.name

    def _pause(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or host.paused:
            return ""
        if fault.detail in {"", *CRASH_POINTS}:
            host.armed_pause = (fault.detail, fault.seconds)
        else:
            host.pause(fault.seconds, timers_last=fault.detail == TIMERS_LAST)
        return host.name

    def _resume(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or not host.paused:
            return ""
        host.resume()
        return host.name

    def _partition(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None:
            return ""
        pairs = self.pairs(fault.detail, host.replica)
        self.network.block(pairs, hold=bool(fault.number))
        self.world.count(f"partition: {fault.detail}")
        self.world.after(fault.seconds, self._heal_partition, pairs)
        return host.name

    def _isolate_successor(self, fault: Fault) -> str:
        """Isolate the next replica that is elected, before its first message as leader leaves, and crash it soon."""
        leader = self._cluster.hosts.get(self.last_target)
        candidates = [host for host in self._cluster.hosts.values() if host is not leader]

        def isolate(successor: Host) -> None:
            for host in candidates:
                host.on_leading = None
            if not self._cluster.healed:
                pairs = self.pairs("isolate", successor.replica)
                self.network.block(pairs, hold=False)
                self.world.after(self.plan.unit_s / 4, self._heal_partition, pairs)
                successor.armed = PendingCrash("after a commit", 1, False, fault.seconds)

        for host in candidates:
            host.on_leading = isolate
        return "the next leader" if candidates else ""

    def _heal_partition(self, pairs: list[tuple[int, int]]) -> None:
        if self._cluster.healed:
            return
        self.network.unblock(pairs)
        if self.draw.random() < 0.5:
            for one, other in sorted({(min(pair), max(pair)) for pair in pairs if min(pair) > 0}):
                self._reset_streams(one, other)

    def pairs(self, shape: str, center: ReplicaId) -> list[tuple[int, int]]:
        """Return the directed links that a partition of the given shape blocks."""
        replicas = sorted(self._cluster.hosts)
        others = [replica for replica in replicas if replica != center]
        if shape == "clients":
            return _both_directions((client.endpoint, center) for client in self._cluster.clients)
        if not others:
            return []
        if shape == "isolate":
            return _both_directions((center, other) for other in others)
        if shape == "deaf":
            return [(other, center) for other in others]
        if shape == "mute":
            return [(center, other) for other in others]
        if shape == "hub":
            return list(permutations(others, 2))
        return self._draw_pairs(shape, center, others, replicas)

    def _draw_pairs(
        self, shape: str, center: ReplicaId, others: list[ReplicaId], replicas: list[ReplicaId]
    ) -> list[tuple[int, int]]:
        """Return the blocked links of a shape that is random."""
        draw = self.draw
        if shape == "one link":
            other = draw.choice(others)
            return [(center, other), (other, center)]
        if shape == "one direction":
            other = draw.choice(others)
            return [draw.choice(((center, other), (other, center)))]
        if shape == "chain":
            order = [center, *others]
            draw.shuffle(order)
            return [(one, other) for (i, one), (j, other) in permutations(enumerate(order), 2) if abs(i - j) > 1]
        if shape == "halves":
            side = {replica for replica in others if draw.random() < 0.5} | {center}
            return [(one, other) for one, other in permutations(replicas, 2) if (one in side) != (other in side)]
        share = draw.uniform(0.1, 0.6)
        return [link for link in permutations(replicas, 2) if draw.random() < share]

    def _reset(self, fault: Fault) -> str:
        replicas = sorted(self._cluster.hosts)
        if len(replicas) < 2:
            return ""
        one, other = self.draw.sample(replicas, 2)
        self._reset_streams(one, other)
        return f"r{one} and r{other}"

    def _reset_streams(self, one: ReplicaId, other: ReplicaId) -> None:
        self.network.reset(one, other)
        self.world.after(0.02 * self.plan.unit_s * self.draw.random(), self._cluster.hosts[one].on_peer_reset, other)
        self.world.after(0.02 * self.plan.unit_s * self.draw.random(), self._cluster.hosts[other].on_peer_reset, one)

    def _slow_link(self, fault: Fault) -> str:
        replicas = sorted(self._cluster.hosts)
        if len(replicas) < 2:
            return ""
        one, other = self.draw.sample(replicas, 2)
        slow = LinkProfile(delay_s=fault.number, jitter_s=fault.number)
        for source, target in ((one, other), (other, one)):
            self.network.shape(source, target, slow)
        self.world.after(fault.seconds, self._restore_link, one, other)
        return f"r{one} and r{other}"

    def _restore_link(self, one: ReplicaId, other: ReplicaId) -> None:
        if not self._cluster.healed:
            self.network.shape(one, other, self.plan.links)
            self.network.shape(other, one, self.plan.links)

    def _slow_disk(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None:
            return ""
        host.sync_factor = fault.number
        self.world.after(fault.seconds, self._restore_disk_speed, host)
        return host.name

    def _restore_disk_speed(self, host: Host) -> None:
        host.sync_factor = 1.0

    def _failed_sync(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None:
            return ""
        host.fail_next_sync = True
        return host.name

    def _corrupt(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or not self._cluster.may_lose(host):
            return ""
        host.crash(power=True, why="log corruption")
        corrupted = host.disk.corrupt(host.disk_draw, last=fault.detail == LAST_RECORD)
        self.world.after(0.1 * self.plan.unit_s, host.start)
        if corrupted is None:
            return ""
        self._cluster.lost(host)
        return f"{host.name}: {corrupted[0]} {corrupted[1].hex()}"

    def _flip(self, fault: Fault) -> str:
        """Flip a bit in a host's state, either under the running process or across a restart."""
        host = self._target(fault)
        if host is None:
            return ""
        if fault.seconds:
            host.crash(power=False, why="state bit flip")
            self.world.after(fault.seconds, host.start)
        target = host.state.flip(host.flip_draw)
        return f"{host.name}: {target}" if target else ""

    def _wipe(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or not self._cluster.may_lose(host) or not host.disk.admitted:
            return ""
        host.wipe()
        self.world.after(0.1 * self.plan.unit_s, host.start)
        self._cluster.lost(host)
        return host.name

    def _roll_back(self, fault: Fault) -> str:
        host = self._cluster.find_leader() if fault.target == LEADER else None
        host = host or self._rollback_draw.choice(self._cluster.members() or [None])
        if host is None or not host.disk.admitted:
            return ""
        others = [member for member in self._cluster.members() if member is not host]
        self._rollback_draw.shuffle(others)
        rollback = DiskRollback(
            self.world, self.network, host, others, unit_s=self.plan.unit_s, healed=lambda: self._cluster.healed
        )
        rollback.begin(fault.seconds, missed=fault.number)
        self.world.after(fault.seconds, self._restore_copy, rollback)
        return host.name

    def _restore_copy(self, rollback: DiskRollback) -> None:
        host = rollback.host
        if self._cluster.healed or host.doomed or not rollback.possible:
            self.world.count("copies of disks never put back")
        elif self._cluster.may_lose(host) and is_detectable(
            rollback.copy, host.replica, (other.disk for other in self._cluster.around() if other is not host)
        ):
            rollback.restore_copy()
            self._cluster.lost(host)
        else:
            self.world.after(self.plan.unit_s / 4, self._restore_copy, rollback)

    def _replace(self, fault: Fault) -> str:
        # Replace lost members first: a new member needs all remaining ones to be admitted.
        lost = [host for host in self._cluster.all_members() if host.doomed]
        host = lost[0] if lost else self._target(fault)
        if host is None or not (host.doomed or self._cluster.may_lose(host)) or not self._cluster.replace_member(host):
            return ""
        return host.name

    def _switch(self, fault: Fault) -> str:
        return "the cluster" if self._cluster.switch_protocol(*decode_switch(fault.detail)) else ""

    def _snapshot(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or host.process is None:
            return ""
        host.process.enter(host.process.take_snapshot)
        return host.name

    def _yield(self, fault: Fault) -> str:
        host = self._cluster.find_leader()
        if host is None or host.process is None:
            return ""
        others = [replica for replica in self._cluster.configuration.replicas if replica != host.replica]
        successor = self.draw.choice([None, *others])
        if fault.target == SAME and self.last_target in others:
            successor = self.last_target
        host.process.enter(host.process.yield_leadership, successor)
        return host.name

    def _client_crash(self, fault: Fault) -> str:
        client = self.draw.choice(self._cluster.clients)
        client.crash()
        return f"c{client.number}"

    def _client_burst(self, fault: Fault) -> str:
        client = self.draw.choice(self._cluster.clients)
        client.hurry(int(fault.number))
        return f"c{client.number}"

    def _client_requests(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None:
            return ""
        for _ in range(int(fault.number)):
            if clients := [client for client in self._cluster.clients if client.can_probe]:
                self.draw.choice(clients).probe(host.replica, write=fault.kind == "client writes")
        return host.name

    def _client_move(self, fault: Fault) -> str:
        client = self.draw.choice(self._cluster.clients)
        client.move()
        return f"c{client.number}"

    def _clock_jump(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or host.process is None:
            return ""
        host.clock.jump(self.world.now, fault.number)
        host.process.enter(host.process.rearm)
        return host.name

    def _clock_rate(self, fault: Fault) -> str:
        host = self._target(fault)
        if host is None or host.process is None:
            return ""
        before = host.clock.rate
        host.clock.set_rate(self.world.now, fault.number)
        host.process.enter(host.process.rearm)
        self.world.after(fault.seconds, self._restore_clock_rate, host, before)
        return host.name

    def _restore_clock_rate(self, host: Host, rate: float) -> None:
        if not self._cluster.healed:
            host.clock.set_rate(self.world.now, rate)
            if host.process is not None:
                host.process.enter(host.process.rearm)


_INJECTORS: Final = {
    "crash": FaultInjector._crash,
    "power cut": FaultInjector._power_cut,
    "rolling restart": FaultInjector._rolling_restart,
    "shut down": FaultInjector._shut_down,
    "pause": FaultInjector._pause,
    "resume": FaultInjector._resume,
    "partition": FaultInjector._partition,
    "isolate successor": FaultInjector._isolate_successor,
    "cut": FaultInjector._cut,
    "reconnect": FaultInjector._reconnect,
    "reset": FaultInjector._reset,
    "slow link": FaultInjector._slow_link,
    "slow disk": FaultInjector._slow_disk,
    "failed sync": FaultInjector._failed_sync,
    "corrupt": FaultInjector._corrupt,
    "flip": FaultInjector._flip,
    "wipe": FaultInjector._wipe,
    "go back": FaultInjector._roll_back,
    "replace": FaultInjector._replace,
    "switch": FaultInjector._switch,
    "snapshot": FaultInjector._snapshot,
    "yield": FaultInjector._yield,
    "client crash": FaultInjector._client_crash,
    "client burst": FaultInjector._client_burst,
    "client reads": FaultInjector._client_requests,
    "client writes": FaultInjector._client_requests,
    "client move": FaultInjector._client_move,
    "clock jump": FaultInjector._clock_jump,
    "clock rate": FaultInjector._clock_rate,
}


def _both_directions(links: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    return [link for one, other in links for link in ((one, other), (other, one))]
