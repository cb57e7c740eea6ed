"""Real replicas on simulated machines."""

import asyncio
import os
from contextlib import contextmanager
from pathlib import Path
from shutil import copyfile, copytree, rmtree

import synod
from replica.access.passwords import password_token
from replica.gateways import make_gateway
from replica.gateways.etcd.wait_queues import CLOSE_TIMEOUT_S
from replica.node.availability import Condition
from replica.node.config import load_config
from replica.node.errors import BadDataDirectory, DataDamaged, NotAMember, WrongIdentity
from replica.node.replica import Replica
from replica.rpc import Channel
from replica.wire import typed as wire

from .accounts import PASSWORD, ROOT, enable_authentication
from .ledger import Ledger
from .plan import Plan
from .seams import make_replica_logger
from .world.disk import cut_power
from .world.loop import start_process
from .world.network import NETWORK
from .world.scheduler import SCHEDULER, Machine

SITES = 3
WAIT_S = 40.0


async def eventually(condition, what, timeout_s=WAIT_S, check="recovery"):
    """Return the first true value of ``condition``. A timeout, in virtual seconds, ends the run."""
    deadline = SCHEDULER.now + timeout_s
    while not (value := condition()):
        if SCHEDULER.now > deadline:
            SCHEDULER.fail(check, f"not within {timeout_s:g} s: {what}")
        await asyncio.sleep(0.05)
    return value


class Node:
    """A replica's machine and data directory, across restarts."""

    def __init__(self, cluster, number, *, joins):
        self._cluster, self.id, self._joins = cluster, number, joins
        self.machine = cluster.add_machine(f"replica-{number}", number)
        self.peer_address, self.endpoint = f"{self.machine.address}:7101", f"{self.machine.address}:7001"
        self.process = self.replica = self._stop = None
        self.configuration = None
        """The last one that `Cluster.configuration` has seen here."""
        self.may_be_removed = self.retired = False
        self._starts = 0
        self._data, self._empty_disk, self._has_flag = None, False, True

    def __repr__(self):
        return self.machine.name

    @property
    def running(self):
        """Whether the replica is a member whose main loop runs."""
        return self.process.alive and self.replica is not None and self.engine.running and not self._stop.is_set()

    @property
    def ready(self):
        return self.running and not self.replica.links.readiness_problem()

    @property
    def drained(self):
        return Condition.DRAINED in self.engine.availability

    @property
    def engine(self):
        return self.replica.engine

    @property
    def state(self):
        return self.engine.state.machine

    @contextmanager
    def empty_disk(self):
        """Let the replica find an empty directory, as if its volume were not mounted. It is down before and after."""
        volume, self._data, self._empty_disk = self._data, None, True
        yield
        self._data, self._empty_disk = volume, False

    def start(self, *, flag=False):
        """Start the replica, unless it is up or has left the cluster. ``flag`` repeats that of its first start."""
        if self.retired or (self.process and self.process.alive):
            return
        if not self.machine.powered:
            self.machine.boot()
        self._starts += 1
        previous, self._data = self._data, Path(f"{self}.{self._starts}")
        if previous is not None and previous.exists():
            _move_to_new_inodes(previous, self._data)
        self._has_flag = flag or self.configuration is None
        self.replica, self._stop = None, asyncio.Event()
        self.process = start_process(self.machine, self._serve).process

    def kill(self):
        self._cluster.work_lost_at = SCHEDULER.now
        self.process.kill()

    def cut_power(self):
        self._cluster.work_lost_at = SCHEDULER.now
        cut_power(self.process)

    async def stop(self):
        """Shut the replica down as SIGTERM does."""
        process = self.process
        self._stop.set()
        while process.alive:
            await asyncio.sleep(0.05)

    async def admin(self, method, *, deadline_s=12, **fields):
        """Call the `Admin` service. Raises `RpcError`."""
        async with Channel(self.endpoint) as channel:
            request = getattr(wire, f"{method}Request")(**fields)
            login = [("authorization", f"Bearer {password_token(ROOT, PASSWORD)}")] * self._cluster.plan.authentication
            return await getattr(wire.admin_stub(channel), method)(request, timeout=deadline_s, metadata=login)

    async def _serve(self):
        replica = Replica(self._load_config(), make_replica_logger(), make_gateway)
        try:
            await replica.start()
            self.replica = replica
            replica.failed.add_done_callback(lambda _: self._stop.set())
            await self._stop.wait()
            began = SCHEDULER.monotonic()
            await replica.stop()
            if replica.failed.done() or SCHEDULER.monotonic() - began >= CLOSE_TIMEOUT_S:
                self._cluster.work_lost_at = SCHEDULER.now
            if replica.failed.done():
                raise replica.failed.result()
        except DataDamaged as error:
            SCHEDULER.fail("durability", error)
        except (BadDataDirectory, WrongIdentity):
            if not self._empty_disk:
                raise
        except NotAMember:
            self.retired = True
            if not self.may_be_removed:
                raise

    def _load_config(self):
        plan, nodes = self._cluster.plan, self._cluster.nodes
        known = nodes[: max(self.id, plan.founders)]
        flags = {
            "cluster": "simulation",
            "replica": self.id,
            "data": str(self._data),
            "listen.peer": self.peer_address,
            "listen.client": self.endpoint,
            "members": ",".join(f"{node.id}={node.peer_address}/{node.endpoint}" for node in known),
            "protocol.name": plan.protocol,
            "protocol.options": plan.options,
            "etcd.enabled": True,
            "security.allow_plain_text": True,
            "compaction.initial_keep_s": 0,
            "storage.log_map_bytes": 1 << 30,
            "storage.state_map_bytes": 1 << 30,
        }
        # The operator passes the flag until the replica has run, and leaves the setting for good.
        role = "join" if self._joins else "bootstrap"
        flags |= {role: True} if self._has_flag else {}
        return load_config(environment={f"SYNOD_{role.upper()}": "true"}, flags=flags | plan.settings)


def _move_to_new_inodes(source, target):
    """Move a directory away from the file locks of a killed replica, which the real process still holds."""
    moved = {}

    def move(old, new):
        inode = os.stat(old).st_ino
        if inode in moved:
            os.link(moved[inode], new)
        else:
            moved[inode] = copyfile(old, new)

    copytree(source, target, copy_function=move)
    rmtree(source)


class Cluster:
    """All replicas that a run has had, and what they have applied."""

    def __init__(self, plan):
        self.plan = plan
        self.ledger = Ledger()
        self.ledger.observe_replicas()
        self.work_lost_at = 0.0
        """When a replica last ended without a chance to finish its background work."""
        self.is_calm = False
        """The faults are over, and the cluster has recovered from them."""
        self.further_endpoints = []
        """Replicas that etcd's clients call although they are no members."""
        self._sites = {}
        self.nodes = [Node(self, number, joins=False) for number in range(1, plan.founders + 1)]

    async def start(self, users=()):
        for node in self.nodes:
            node.start()
        await self.wait_until_ready()
        while len(self.nodes) < self.plan.replicas:
            node = self.add_node()
            addresses = {"peer_address": node.peer_address, "client_address": node.endpoint}
            await (self.leader or self.nodes[0]).admin("ReplaceMember", add=node.id, **addresses)
            await self.wait_until_ready()
        if self.plan.authentication:
            async with self.connect(user="") as store:
                await enable_authentication(store, users)

    async def converge(self):
        """Wait until all members are at the same position, and check that their states are equal."""
        await eventually(lambda: len({node.state.applied for node in self.members}) == 1, "the members converge")
        digests = {node: node.state.digest().digest for node in self.members}
        if len(set(digests.values())) > 1:
            SCHEDULER.fail("agreement", digests)

    async def wait_until_ready(self):
        await eventually(lambda: all(node.ready for node in self.members), "every member is ready")

    def add_machine(self, name, number=None):
        number = number or 100 + len(self._sites)
        clock_rate = 1 + self.plan.drift * SCHEDULER.random.choice([-1, 0, 1])
        machine = Machine(name, f"192.0.2.{number}", clock_rate=clock_rate, sync_s=self.plan.sync_s)
        NETWORK.machines[machine.address] = machine
        self._sites[machine] = number % SITES
        for other, site in self._sites.items():
            if site != number % SITES:
                NETWORK.route(machine, other).delay_s = NETWORK.route(other, machine).delay_s = self.plan.delay_s
        return machine

    def add_node(self):
        """Start a replica that waits to be made a member."""
        node = Node(self, len(self.nodes) + 1, joins=True)
        self.nodes.append(node)
        node.start()
        return node

    def connect(self, nodes=None, user=ROOT, **options):
        """Return a client for the calling process."""
        if user and self.plan.authentication:
            options |= {"user": user, "password": PASSWORD}
        return synod.connect_async(",".join(node.endpoint for node in nodes or self.members), **options)

    @property
    def configuration(self):
        """That of the newest epoch that a replica has entered; None before the first."""
        for node in self.nodes:
            if node.replica is not None and node.engine.started:
                node.configuration = node.engine.driver.configuration
        entered = [node.configuration for node in self.nodes if node.configuration]
        return max(entered, key=lambda configuration: configuration.epoch, default=None)

    @property
    def members(self):
        configuration = self.configuration
        return [self.nodes[number - 1] for number in configuration.replicas] if configuration else self.nodes

    @property
    def leader(self):
        """A member that takes itself for the leader, or None."""
        awake = (node for node in self.members if node.running and not node.process.pauses)
        return next((node for node in awake if node.engine.is_leader()), None)

    @property
    def followers(self):
        return [node for node in self.members if node is not self.leader]


async def start_cluster(**plan):
    """Return a cluster that is ready. The arguments are fields of `Plan`."""
    cluster = Cluster(Plan(**plan))
    await cluster.start()
    return cluster
