"""Random faults. Each kind is a method that injects it at a replica, and lifts it after about ``duration_s``."""

import asyncio
from math import inf

from . import faults
from .world.scheduler import SCHEDULER

FAULTS = (
    "crash", "power_cut", "blackout", "crash_in_sync", "restart", "pause", "slow_disk", "full_disk",
    "silence", "partition", "one_way", "stalling_link", "slow_links", "reset", "refuse",
    "client_crash", "client_pause", "client_partition",
)  # fmt: skip

SLOW_LINK_BYTES_PER_S = 200_000


class Nemesis:
    def __init__(self, cluster, clients, progress, random):
        self._cluster, self._clients, self._progress, self._random = cluster, clients, progress, random
        self._end = inf
        self.injected = 0

    async def run(self, kinds, duration_s):
        """Inject faults of these kinds, half of them at the leader. Return when all are lifted."""
        random, cluster = self._random, self._cluster
        self._end = SCHEDULER.now + duration_s
        gap_s = random.choice([0.5, 1.0, 2.0])
        async with asyncio.TaskGroup() as group:
            while kinds and SCHEDULER.now < self._end:
                node = random.choice([cluster.leader, None]) or random.choice(cluster.members)
                group.create_task(self._inject(random.choice(kinds), node, random.choice([0.2, 1, 2, 4])))
                await self._hold(random.uniform(0, 2 * gap_s))

    async def _inject(self, kind, node, typical_s):
        SCHEDULER.log(f"FAULT {kind} at {node}")
        self.injected += 1
        self._progress.record_fault()
        await getattr(self, kind)(node, typical_s * self._random.uniform(0.6, 1.4))
        SCHEDULER.log(f"LIFTED {kind} at {node}")

    async def _hold(self, duration_s):
        await asyncio.sleep(min(duration_s, self._end - SCHEDULER.now))
        await self._progress.permit_change()

    def _some_peers(self, node):
        peers = [other.machine for other in self._cluster.members if other is not node]
        chosen = self._random.sample(peers, self._random.randint(1, len(peers)))
        SCHEDULER.log(f"  with {[machine.name for machine in chosen]}")
        return chosen

    def _some_client(self):
        client = self._random.choice(self._clients)
        SCHEDULER.log(f"  with {client}")
        return client

    async def crash(self, node, duration_s):
        node.kill()
        await self._hold(duration_s)
        node.start()

    async def power_cut(self, node, duration_s):
        node.cut_power()
        await self._hold(duration_s)
        node.start()

    async def blackout(self, _node, duration_s):
        nodes = self._cluster.nodes
        await asyncio.gather(*(self.power_cut(node, duration_s * self._random.random() / 2) for node in nodes))

    async def crash_in_sync(self, node, duration_s):
        """Crash within a WAL commit, or between the steps of a snapshot, an epoch change or a start."""
        process, in_wal = node.process, self._random.random() < 0.4

        def crash_sometimes(descriptor):
            if (descriptor in process.overwritten) == in_wal and self._random.random() < 0.25:
                SCHEDULER.log("FAULT crashes in this sync")
                self._progress.record_fault()
                self._random.choice([node.kill, node.cut_power])()

        process.before_sync = crash_sometimes
        await self._hold(1 + duration_s)
        process.before_sync = None
        node.start()

    async def restart(self, node, duration_s):
        await node.stop()
        self._progress.record_fault()
        await self._hold(duration_s)
        node.start()

    async def pause(self, node, duration_s):
        with faults.pause(node.process):
            await self._hold(duration_s)

    async def slow_disk(self, node, duration_s):
        delay_s = self._random.choice([0.1, 2.0, inf])
        SCHEDULER.log(f"  by {delay_s} s")
        with faults.delay_syncs(node.machine, delay_s):
            await self._hold(duration_s)

    async def full_disk(self, node, duration_s):
        """Leave so little space that the replica refuses additions, refuses deletions too, or pauses."""
        free_mib = self._random.choice([160, 100, 50, 30])
        SCHEDULER.log(f"  with {free_mib} MiB left")
        with faults.fill_disk(node.machine, free_mib << 20):
            await self._hold(duration_s)

    async def silence(self, node, duration_s):
        with faults.silence(node.machine):
            await self._hold(duration_s)

    async def partition(self, node, duration_s):
        with faults.partition([node.machine], self._some_peers(node)):
            await self._hold(duration_s)

    async def one_way(self, node, duration_s):
        sources, targets = self._random.sample([[node.machine], self._some_peers(node)], 2)
        SCHEDULER.log(f"  from {[machine.name for machine in sources]}")
        with faults.partition(sources, targets, both_ways=False):
            await self._hold(duration_s)

    async def stalling_link(self, node, duration_s):
        peers = self._some_peers(node)
        for _ in range(3):
            self._progress.record_fault()
            with faults.partition([node.machine], peers):
                await self._hold(duration_s / 5)
            await self._hold(duration_s / 5)

    async def slow_links(self, _node, duration_s):
        machines = [node.machine for node in self._cluster.nodes]
        with faults.throttle(machines, machines, SLOW_LINK_BYTES_PER_S):
            await self._hold(2 * duration_s)

    async def reset(self, node, duration_s):
        """Reset connections at one end or at both."""
        machines = self._some_peers(node) + [client.machine for client in self._clients]
        for _ in range(2):
            self._progress.record_fault()
            for near in faults.connections(node, machines):
                for end in self._random.choice([[], [near], [near.peer], [near, near.peer]]):
                    end.reset()
            await self._hold(duration_s / 4)

    async def refuse(self, node, duration_s):
        with faults.refuse(self._some_peers(node), node):
            await self._hold(duration_s)

    async def client_crash(self, _node, duration_s):
        client = self._some_client()
        client.machine.powered = self._random.random() < 0.5
        client.process.kill()
        await self._hold(duration_s / 2)
        client.start()

    async def client_pause(self, _node, duration_s):
        with faults.pause(self._some_client().process):
            await self._hold(duration_s)

    async def client_partition(self, node, duration_s):
        replicas = [each.machine for each in self._random.choice([[node], self._cluster.nodes])]
        sources, targets = self._random.sample([replicas, [self._some_client().machine]], 2)
        with faults.partition(sources, targets, both_ways=self._random.random() < 0.5):
            await self._hold(duration_s)
