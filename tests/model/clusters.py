"""The clusters that hold the stores of worlds: a replica in this process, or replica processes under faults."""

import contextlib
import random
import threading

import deploy
from deploy.administration import admin
from replica.client import Options, Store, connect, connect_async
from replica.node.embedded import memory_port
from replica.wire.v1 import admin_pb2
from tests.model import internals
from tests.model.world import TIMEOUT_S
from tests.support.clusters import wait_for_leader

IN_PROCESS = "shared-memory:"

FAULT_EVERY_STEPS = 15
LAG_MS = 30


class Cluster:
    """A connection to a cluster, and a directory for its worlds."""

    def __init__(self, endpoints, store, directory, connect, before_step=lambda: None):
        self.endpoints, self.store, self.directory = endpoints, store, directory
        self.connect = connect
        """Opens a console's connections."""
        self.before_step = before_step

    def compact(self):
        self.store.compact(self.store.put("revision", b"").revision)

    def drop(self, prefix):
        """Remove a world's store, so that a long search does not slow down."""
        self.store.delete_range(prefix)
        self.compact()


@contextlib.contextmanager
def in_process(directory, *, direct_reads=False):
    """Yield a replica in memory. All entry points share one connection to it, which halves the cost of a step.

    For ``direct_reads``, see `internals.read_directly`.
    """
    options = Options(timeout_s=TIMEOUT_S)
    port = memory_port("memory:", options)
    with (
        Store(IN_PROCESS, options, opener=lambda *_: port) as store,
        internals.share_connection(store) as shared,
    ):
        if direct_reads:
            store.call(lambda inner: internals.read_directly(inner, port))
        yield Cluster(IN_PROCESS, store, directory, lambda *_, **__: shared)


class Faults:
    """Every few steps, lets another follower lag, and kills a replica in the middle of the next step."""

    def __init__(self, replicas, seed):
        self._replicas, self._random = replicas, random.Random(seed)
        self._steps, self._killer, self._victim = 0, None, None
        self.kills = 0

    def __call__(self):
        self._steps += 1
        if self._steps % FAULT_EVERY_STEPS:
            return
        self.wait()
        if self._victim is not None:
            self._replicas.restart(self._victim)
        leader = wait_for_leader(self._replicas)
        addresses = dict(enumerate(self._replicas.endpoints, 1))
        lagging = self._random.choice([replica for replica in addresses if replica != leader])
        for replica, address in addresses.items():
            links = [] if replica == lagging else [admin_pb2.LinkFault(peer=lagging, delay_ms=LAG_MS)]
            admin.inject_faults(address, admin_pb2.InjectFaultsRequest(heal=True, links=links))
        self._victim = self._random.choice([None, leader, leader, lagging])
        if self._victim is not None:
            self.kills += 1
            self._killer = threading.Timer(self._random.uniform(0, 0.05), self._replicas.kill, [self._victim])
            self._killer.start()

    def wait(self):
        if self._killer is not None:
            self._killer.join()


@contextlib.contextmanager
def replica_processes(directory, seed):
    """Yield three replica processes under `Faults`. Each entry point opens its own connections."""
    replicas = deploy.Cluster.create(directory / "replicas", base_port=0, node={"enable_fault_injection": True})
    faults = Faults(replicas, seed)
    try:
        replicas.up()
        endpoints = ",".join(replicas.endpoints)
        with connect(endpoints, timeout_s=TIMEOUT_S) as store:
            yield Cluster(endpoints, store, directory, connect_async, faults)
    finally:
        faults.wait()
        replicas.down(timeout_s=5.0)
