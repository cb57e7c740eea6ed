"""The run of one seed: start a cluster, load it under faults and commands, let it recover, and check everything.

A seed uses only a few kinds of faults, commands and workloads, so that each occurs often in it (swarm testing).
"""

import asyncio
from dataclasses import replace
from random import Random

from .cluster import Cluster, eventually
from .empty_disks import check_empty_disk
from .nemesis import FAULTS, Nemesis
from .operations import OPERATIONS, Operator
from .paused_renewals import check_paused_renewals
from .plan import FIXED_MEMBERS, ROTATION, draw_plan
from .progress import ProgressChecker
from .sickness import SICKNESSES, check_sick_member, may_be_sick
from .workloads import ALL_WORKLOADS, WORKLOADS
from .workloads.client import Client
from .workloads.etcd import EtcdProbe
from .workloads.keys import Probe
from .world.network import NETWORK
from .world.scheduler import SCHEDULER

FAULTS_S = 8.0
SICKNESS_SHARE = 0.3
LAST_PHASES = (*SICKNESSES, "pause")
GROWN_SHARE = 0.2
QUOTAS_SHARE = 0.5
EMPTY_DISK_SHARE = 0.2
"""Of the seeds whose cluster has not grown from one member. All the others end with that check."""
RETRANSMISSION_S = 2.0
"""For about this long after a partition, TCP may still deliver what was sent during it."""


async def run_seed(
    seed, *, seconds=FAULTS_S, protocol=None, faults=None, operations=None, workloads=None, sickness=None, grown=None
):
    """Return the run's statistics. A keyword argument replaces what the seed would choose."""

    def stream(name):
        return Random(f"{name} {seed}")

    def choose(given, kinds, least, most):
        drawn = random.sample(list(kinds), random.randint(least, most))
        return drawn if given is None else given

    if sickness is None and faults is None and stream("has sickness").random() < SICKNESS_SHARE:
        sickness = stream("sickness").choice(LAST_PHASES)
    random = stream("kinds")
    faults, operations = choose(faults, FAULTS, 2, 6), choose(operations, OPERATIONS, 1, 3)
    has_quotas = workloads is None and stream("has quotas").random() < QUOTAS_SHARE
    workloads = [*choose(workloads, WORKLOADS, 2, 4), *["Quotas"] * has_quotas]
    needs = {need for name in workloads for need in ALL_WORKLOADS[name].needs}
    needs |= {"pause": {"rate limit"}, "stall": {"sync thread"}}.get(sickness, set())
    plan = draw_plan(stream("plan"), protocol or ROTATION[seed % len(ROTATION)], needs)
    if grown is None:
        grown = plan.protocol not in FIXED_MEMBERS and stream("grown").random() < GROWN_SHARE
    cluster = Cluster(replace(plan, grown=grown))
    SCHEDULER.log(f"PLAN {cluster.plan} {faults} {operations} {workloads}")
    await cluster.start(dict.fromkeys(["Probe", "EtcdProbe", *workloads]))

    probes = [Client(cluster, cls(cluster, stream(cls.__name__))) for cls in (Probe, EtcdProbe)]
    clients = [Client(cluster, ALL_WORKLOADS[name](cluster, stream(name))) for name in dict.fromkeys(workloads)]
    for client in probes + clients:
        client.start()
    progress = ProgressChecker(cluster, probes)
    nemesis = Nemesis(cluster, clients, progress, stream("nemesis"))
    operator = Operator(cluster, progress, stream("operator"))
    checking = asyncio.create_task(progress.run())
    await asyncio.gather(nemesis.run(faults, seconds), operator.run(operations, seconds), asyncio.sleep(seconds))

    SCHEDULER.log("HEALED")
    undoing = asyncio.create_task(operator.undo_drains())
    await _finish(clients)
    await cluster.wait_until_ready()
    healed_at = SCHEDULER.now
    await eventually(lambda: all(probe.succeeded_at > healed_at - 1 for probe in probes), "the probes succeed")
    checking.cancel()
    await _finish(probes)
    if repeating := [client for client in clients if "calm" in client.workload.needs]:
        await asyncio.sleep(RETRANSMISSION_S)
        cluster.is_calm = True
        for client in repeating:
            client.start()
        await _finish(repeating)
    await _verify(cluster, [client.workload for client in probes + clients])
    undoing.cancel()
    if grown or stream("has empty disk").random() < EMPTY_DISK_SHARE:
        await check_empty_disk(cluster, stream("empty disk"))
    if sickness:
        await _make_a_member_sick(cluster, sickness, stream("sick member"))
    return {
        "protocol": cluster.plan.protocol,
        "faults": nemesis.injected,
        "commands": operator.succeeded,
        "revisions": len(cluster.ledger.changes) - 1,
        "over_quota": sum(getattr(client.workload, "refusals", 0) for client in clients),
        "outage_s": round(progress.longest_outage_s, 1),
    }


async def _make_a_member_sick(cluster, kind, random):
    await asyncio.sleep(RETRANSMISSION_S)
    await cluster.wait_until_ready()
    node = random.choice([cluster.leader, None]) or random.choice(cluster.members)
    if kind == "pause":
        await check_paused_renewals(cluster, random)
    elif may_be_sick(cluster, node, kind):
        await check_sick_member(cluster, node, kind, random.choice([0.3, 2, 9]), random)


async def _finish(clients):
    for client in clients:
        client.finish()
    for client in clients:
        await eventually(lambda process=client.process: not process.alive, f"{client} completes a step and exits")


async def _verify(cluster, workloads):
    def everywhere(condition):
        return lambda: all(node.running and condition(node.state) for node in cluster.members)

    async with cluster.connect() as store:
        for workload in workloads:
            await workload.clean_up(store)
        await eventually(everywhere(lambda state: not len(state.leases)), "all leases expire")
        last = (await store.put("last", "")).revision
        await eventually(everywhere(lambda state: state.revision >= last), "every member applies the last write")
        for node in cluster.members:
            cluster.ledger.merge(node.state.history)
        for workload in workloads:
            workload.journal.verify()
            await workload.verify(store)
    await cluster.converge()
    NETWORK.digest.update(repr(cluster.ledger.items(b"app/")).encode())
