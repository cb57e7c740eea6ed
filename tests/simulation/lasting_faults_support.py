"""The helpers that `test_lasting_faults` shares with other tests."""

from math import inf

from msgspec.structs import replace

from replica.consensus.registry import find_protocol
from replica.driver.backpressure import UNSYNCED_BYTES_MAX
from replica.kv import operations as kv
from replica.simulation.runner import Simulation, plan_of
from replica.simulation.workload.history import OK
from tests.simulation import primary

SINGLE_LEADER = ["multipaxos", "raft"]
TOTAL_ORDER = [*SINGLE_LEADER, "fpaxos", "pigpaxos", "bodega", "n2paxos", "mencius", "sdpaxos", "chain", "craq"]
PER_KEY = ["epaxos", "wpaxos", "m2paxos", "kpaxos", "vpaxos", "wankeeper", "abd", "caspaxos", "dynamo"]


def idle_cluster(protocol, *, sync_mode="thread", controls=None, replicas=3, seed=1, **options):
    """Return a simulation that has run without faults. Its one client neither gives up nor accepts a refusal."""
    spec = primary.PROTOCOL if protocol == "primary" else find_protocol(protocol)
    plan = plan_of(seed, spec, replicas, "none", operations=5)
    client = replace(plan.clients[0], attempt_s=2.0, backoff_s=0.2, give_up_s=inf, accept_refusal=0.0)
    hosts = tuple(replace(host, sync_mode=sync_mode, unsynced_bytes_max=UNSYNCED_BYTES_MAX) for host in plan.hosts)
    plan = replace(plan, chaos_s=2 * plan.unit_s, hosts=hosts, clients=(client,), options=options, demand=1)
    cluster = Simulation(plan, spec, replicas, controls=controls)
    cluster.run()
    return cluster


def advance(cluster, seconds):
    cluster.world.run(cluster.world.now + seconds)


def put(cluster, via, *, within_s):
    """Return True if a put that first goes to the host ``via`` succeeds in time."""
    cluster.clients[0].submit_via(via.replica, kv.Put(b"key", b"%d" % len(cluster.history)))
    call, deadline = cluster.history[-1], cluster.world.now + within_s
    while call.outcome != OK and cluster.world.now < deadline:
        advance(cluster, 0.05)
    return call.outcome == OK


def roles(cluster):
    leader = cluster.find_leader()
    return leader, *(host for host in cluster.members() if host is not leader)


def ballots(cluster):
    return [host.process.driver.status().ballot for host in cluster.members()]
