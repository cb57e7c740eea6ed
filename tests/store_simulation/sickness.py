"""The check of sick members: beside a healthy quorum, one costs etcd's clients only the calls that were in flight.

The nemesis's faults overlap, and most of them may fail any call. So this check has a phase of its own, on the cluster
that they leave behind: one member becomes sick and recovers, under clients with watches, leases and locks.
A stall counts from the moment at which the disk stops, so it meets calls in every place where they can wait.
"""

import asyncio
from contextlib import asynccontextmanager, suppress
from math import inf

from replica.consensus.membership import quorums_of
from replica.kv.layout import CorruptState
from replica.node.availability import Condition
from replica.node.maintenance.housekeeping import ISOLATED_S
from replica.rpc import RpcError

from . import faults
from .accounts import ROOT
from .cluster import eventually
from .go_client import GoClient, Watcher
from .plan import LOGIN_TTL_S
from .workloads.journal import require
from .world.scheduler import SCHEDULER

CHECK = "sick members"
TTL_S = 6
TIMEOUT_S = 10
IN_FLIGHT_S = 0.1
"""A client learns of a stop only after a round trip, so what it sends until then is in flight too."""


async def run_at(node, function, *arguments):
    """Call a function on a replica's event loop."""
    node.replica.failed.get_loop().call_soon_threadsafe(function, *arguments)
    await asyncio.sleep(0.01)


@asynccontextmanager
async def stop(_cluster, node):
    stopping = asyncio.create_task(node.stop())
    yield
    await stopping
    node.start()


@asynccontextmanager
async def damage(_cluster, node):
    await run_at(node, node.engine.fail, CorruptState("keys", b"key", "a wrong checksum"))
    yield
    await node.stop()
    node.start()


@asynccontextmanager
async def join(cluster, _node):
    """The clients know the newcomer's address already, as they do that of a replacement."""
    cluster.further_endpoints.append(cluster.add_node())
    yield


@asynccontextmanager
async def low_space(_cluster, node):
    with faults.fill_disk(node.machine, 100 << 20):
        yield


@asynccontextmanager
async def no_space(_cluster, node):
    with faults.fill_disk(node.machine, 1 << 20):
        await eventually(lambda: Condition.LOW_DISK in node.engine.availability, "the pause")
        yield


@asynccontextmanager
async def stall(_cluster, node):
    with faults.delay_syncs(node.machine, inf):
        await run_at(node, node.replica._watchdog.test_disk)  # a spare of a chain may have nothing to write
        await eventually(lambda: Condition.STALLED_DISK in node.engine.availability, "the step-down")
        yield


@asynccontextmanager
async def undetected_stall(_cluster, node):
    with faults.delay_syncs(node.machine, inf):
        yield


@asynccontextmanager
async def cut_link(cluster, node):
    """Until it is detected, this is a partition, and may fail the calls that reach the member."""
    with faults.partition([node.machine], [cluster.leader.machine]):
        await asyncio.sleep(ISOLATED_S + 3)
        yield


@asynccontextmanager
async def drain(_cluster, node):
    await node.admin("Drain")
    yield
    await node.admin("Drain", undo=True)


SICKNESSES = {each.__name__: each for each in (stop, damage, join, low_space, no_space, cut_link, drain)}
SICKNESSES["stall"] = undetected_stall

ONE_LEADER = {"multipaxos", "raft"}
"""Under these, a follower needs no link but that to its leader."""

RESTARTING = {"stop", "damage"}
"""These end with a restart, which costs the member's waiting calls."""


class Application:
    """A Go client that asks for a leader. It writes, reads and watches one key, and takes locks, while it holds one."""

    def __init__(self, cluster, random, number):
        self._go = GoClient(cluster, random, ROOT if cluster.plan.authentication else "")
        self._random, self._key = random, b"sick/%d" % number
        self._written = self._watched = self._version = self._puts = 0
        self.failures = []
        """When each failed call began, and its error."""
        self.is_ready = self.is_finishing = False

    async def _call(self, method, **fields):
        return await self._go.call(method, timeout_s=TIMEOUT_S, require_leader=True, **fields)

    async def run(self):
        session = await self._go.lessor.grant(TTL_S)
        with self._go.lessor.keep_alive(session), Watcher(self._go, require_leader=True) as watcher:
            lock = await self._call("Lock/Lock", name=self._key, lease=session.lease)
            watch = await watcher.watch(self._deliver, key=self._key, start_revision=lock.header.revision + 1)
            while not self.is_finishing:
                await self._step(session.lease)
                self.is_ready = True
                require(not watch.end, CHECK, f"a watch has ended: {watch.end}")
                await asyncio.sleep(self._random.uniform(0.2, 0.5))
            await eventually(lambda: self._watched >= self._written, "a watch receives the last write", check=CHECK)
            require((await self._call("KV/Range", key=lock.key)).count, CHECK, "a lease and its lock were lost")
        await self._call("Lease/LeaseRevoke", ID=session.lease)

    async def _step(self, lease):
        began = SCHEDULER.now
        try:
            self._written = (await self._call("KV/Put", key=self._key)).header.revision
            began = SCHEDULER.now
            (item,) = (await self._call("KV/Range", key=self._key)).kvs
            require(item.mod_revision >= self._written, "linearizability", f"{item} after {self._written}")
            began, key = SCHEDULER.now, self._key + b"/other"
            put, get = {"request_put": {"key": key}}, {"request_range": {"key": key}}
            if self._random.random() < 0.5:
                exists = {"key": key, "target": "VERSION", "result": "GREATER", "version": -1}
                done = await self._call("KV/Txn", compare=[exists], success=[put, get])
                (item,) = done.responses[1].response_range.kvs
                self._puts += 1
                require(item.mod_revision == done.header.revision, "snapshot reads", f"{item} in {done}")
                require(item.version <= self._puts + len(self.failures), "at most once", f"{item} of {self._puts}")
            else:
                lock = await self._call("Lock/Lock", name=b"brief/%x" % self._random.getrandbits(60), lease=lease)
                began = SCHEDULER.now
                await self._call("Lock/Unlock", key=lock.key)
        except RpcError as error:
            self.failures.append((began, error))

    def _deliver(self, response):
        for event in response.events:
            require(event.kv.version == self._version + 1, "watches", f"{event} after version {self._version}")
            self._version, self._watched = event.kv.version, event.kv.mod_revision


class Standby:
    """A candidate that waits at one member during the whole phase, and there observes another, vacant election."""

    def __init__(self, cluster, random, node):
        user = ROOT if cluster.plan.authentication else ""
        self._go = GoClient(cluster, random, user)
        self._candidate = GoClient(cluster, random, user, renews_login=False)  # a second call would lose its place
        self._cluster, self._node = cluster, node
        self._observed, self._proclaimed = [], []
        self.is_ready = self.is_finishing = False

    async def _call(self, method, **fields):
        healthy = next(each for each in self._cluster.members if each is not self._node)
        return await self._go.call(method, healthy, timeout_s=TIMEOUT_S, **fields)

    async def run(self):
        first, second = [(await self._call("Lease/LeaseGrant", TTL=600)).ID for _ in range(2)]
        leader = (await self._call("Election/Campaign", name=b"standby", lease=first)).leader
        campaign = self._candidate.call("Election/Campaign", self._node, timeout_s=600, name=b"standby", lease=second)
        waiting = asyncio.create_task(campaign)
        observing = asyncio.create_task(self._observe())
        await asyncio.sleep(LOGIN_TTL_S + 0.5)
        self.is_ready = True
        while not self.is_finishing:
            await asyncio.sleep(0.3)
            await self._lead_briefly(first)
        await self._call("Election/Resign", leader=leader)
        await asyncio.wait([waiting], timeout=TIMEOUT_S)
        require(waiting.done() and not waiting.exception(), CHECK, f"the standby has not won: {waiting}")
        await eventually(lambda: set(self._proclaimed) <= set(self._observed), "all is observed", 10, "elections")
        observing.cancel()
        for lease in (first, second):
            await self._call("Lease/LeaseRevoke", ID=lease)

    async def _lead_briefly(self, lease):
        with suppress(RpcError):  # a sick leader may fail what is in flight
            value = b"%f" % SCHEDULER.now
            won = await self._call("Election/Campaign", name=b"vacant", lease=lease, value=value)
            self._proclaimed.append(value)
            await self._call("Election/Resign", leader=won.leader)

    async def _observe(self):
        try:
            stream = await self._go.stream("Election/Observe", self._node)
            await stream.write({"name": b"vacant"})
            await stream.done_writing()
            async for response in stream:
                self._observed += [response.kv.value]
        except RpcError as error:
            SCHEDULER.fail(CHECK, f"an observer has ended: {error}")


def may_be_sick(cluster, node, kind):
    """The others must form the quorums. An inline sync blocks the event loop, which may cost what a pause does."""
    quorums = quorums_of(node.engine.driver.spec, cluster.configuration)
    others = {each.id for each in cluster.members} - {node.id}
    blocks = kind == "stall" and node.engine.config.sync_mode != "thread"
    if kind == "cut_link" and (cluster.leader in {node, None} or cluster.configuration.protocol not in ONE_LEADER):
        return False
    return quorums.phase1(others) and quorums.phase2(others) and not blocks


async def check_sick_member(cluster, node, kind, duration_s, random):
    # A partition may cost a lease, or a watch that asks for a leader, before it is detected.
    applications = [Application(cluster, random, number) for number in range(0 if kind == "cut_link" else 3)]
    standbys = [] if kind in RESTARTING else [Standby(cluster, random, node)]
    async with asyncio.TaskGroup() as group:
        for client in applications + standbys:
            group.create_task(client.run())
        await eventually(lambda: all(each.is_ready for each in applications + standbys), "the applications start")
        SCHEDULER.log(f"SICKNESS {kind} at {node}")
        async with SICKNESSES[kind](cluster, node):
            sick_from = SCHEDULER.now + IN_FLIGHT_S
            await asyncio.sleep(duration_s)
        SCHEDULER.log(f"CURED {kind} at {node}")
        await cluster.wait_until_ready()
        await asyncio.sleep(1)
        for client in applications + standbys:
            client.is_finishing = True
    late = [failure for each in applications for failure in each.failures if failure[0] > sick_from]
    require(not late, CHECK, f"calls have failed that began after {kind} at {node}: {late}")
