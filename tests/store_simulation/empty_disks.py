"""The check of empty disks: a member that restarts on one serves nothing of its own, and stops.

It has a phase of its own, because a member that joins meanwhile could record the empty disk before the right one.
"""

from contextlib import nullcontext, suppress

from replica.client.errors import SynodError

from . import faults
from .cluster import eventually
from .workloads.journal import require

CHECK = "empty disks"


async def check_empty_disk(cluster, random):
    """Restart a member twice with its usual settings but without its volume, and then with it."""
    await cluster.wait_until_ready()
    founder = cluster.nodes[0]
    node = founder if cluster.plan.grown and founder in cluster.members else random.choice(cluster.members)
    others = [each for each in cluster.members if each is not node]
    await eventually(lambda: all(node.id in each.engine.known_disks() for each in others), "all know its disk")
    node.kill()
    with node.empty_disk():
        for _ in range(2):
            is_cut_off = random.random() < 0.5
            with faults.partition([node.machine], [each.machine for each in others]) if is_cut_off else nullcontext():
                node.start()
                await _call(cluster, node)
            await eventually(lambda: not node.process.alive, f"{node} stops", check=CHECK)
    node.start()
    await cluster.wait_until_ready()
    await cluster.converge()


async def _call(cluster, node):
    """A client may be redirected to the true cluster, which has the key ``last``."""
    async with cluster.connect([node], timeout_s=1.5) as store:
        with suppress(SynodError):
            require(await store.get("last") is not None, CHECK, f"{node} serves an empty store")
