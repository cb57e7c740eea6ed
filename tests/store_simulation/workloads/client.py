"""A client machine that repeats the step of a workload."""

import asyncio
from itertools import count

from replica.client.errors import Indefinite, Overloaded, StorageFull, Unavailable
from tests.store_simulation.world.loop import start_process
from tests.store_simulation.world.scheduler import SCHEDULER

from .journal import Journal


class Workload:
    """What a client does, and remembers for its checks. The memory survives the client's crashes."""

    tolerated = ()
    """The errors that a step may raise besides those of an outage. Any other is a violation."""
    needs = frozenset()
    """Any of "authentication", "rate limit", and "calm": a further step after the cluster has recovered."""
    concurrency = 1
    think_s = 0.4
    timeouts_s = (0.7, 3, 10)

    def __init__(self, cluster, random):
        self.cluster, self.ledger, self.random = cluster, cluster.ledger, random
        self.user = type(self).__name__ if cluster.plan.authentication else ""
        self.journal = Journal(cluster.ledger)
        self._name, self._serials = random.randbytes(4).hex(), count()

    def unique(self):
        return f"{self._name}-{next(self._serials)}".encode()

    def on_start(self):
        """Drop what belonged to the previous process."""

    async def step(self, store):
        raise NotImplementedError

    async def clean_up(self, store):
        """End the long leases, once all clients have exited."""

    async def verify(self, store):
        """Check what the journal does not, once the cluster is idle and the ledger complete."""


class Client:
    def __init__(self, cluster, workload):
        self._cluster, self.workload = cluster, workload
        self.machine = cluster.add_machine(type(workload).__name__)
        self.process = self.last_error = None
        self.succeeded_at = SCHEDULER.now
        self._finishing = False
        self._remains = []
        """The objects of killed processes, whose finalizers must not run."""

    def __repr__(self):
        return self.machine.name

    def start(self):
        if not self.machine.powered:
            self.machine.boot()
        if self.process is None or not self.process.alive:
            self._remains.append(dict(vars(self.workload)))
            self.process = start_process(self.machine, self._run).process

    def finish(self):
        """Exit once each task has completed another step."""
        self._finishing = True

    async def _run(self):
        workload, members = self.workload, self._cluster.members
        workload.on_start()
        seeds = workload.random.sample(members, len(members))
        timeout_s = workload.random.choice(workload.timeouts_s)
        async with self._cluster.connect(seeds, workload.user, timeout_s=timeout_s) as store:
            await asyncio.gather(*(self._repeat(store) for _ in range(workload.concurrency)))

    async def _repeat(self, store):
        workload = self.workload
        while True:
            think_s = min(workload.think_s, 0.1) if self._finishing else workload.think_s
            await asyncio.sleep(workload.random.uniform(0, 2 * think_s))
            try:
                await workload.step(store)
            except (Unavailable, Overloaded, StorageFull, Indefinite, *workload.tolerated) as error:
                self.last_error = error
                SCHEDULER.log(f"{error!r:.400}")
                continue
            self.succeeded_at = SCHEDULER.now
            if self._finishing:
                return
