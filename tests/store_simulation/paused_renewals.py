"""The check of renewals after a pause: a client that needs half of its rate limit loses no lease.

While the replicas are paused, Go's client sends every due renewal again twice a second. Other workloads have leases
that such a pause may end, so this check has a phase of its own.
"""

import asyncio
from contextlib import ExitStack

from . import faults
from .accounts import ROOT
from .go_client import GoClient
from .plan import RATE_LIMIT
from .workloads.journal import require
from .world.scheduler import SCHEDULER

TTL_S = 12
PERIOD_S = TTL_S / 3
LEASES = int(RATE_LIMIT * PERIOD_S / 2)
PAUSE_S = 3


async def check_paused_renewals(cluster, random):
    go = GoClient(cluster, random, ROOT if cluster.plan.authentication else "")
    with ExitStack() as kept:

        async def keep_lease(number):
            await asyncio.sleep(number * PERIOD_S / LEASES)
            return kept.enter_context(go.lessor.keep_alive(await go.lessor.grant(TTL_S))).lease

        await go.call("Lease/LeaseLeases", timeout_s=TTL_S)  # it logs in
        leases = await asyncio.gather(*map(keep_lease, range(LEASES)))
        await asyncio.sleep(1)
        SCHEDULER.log("PAUSE of all members")
        with ExitStack() as paused:
            for node in cluster.members:
                paused.enter_context(faults.pause(node.process))
            await asyncio.sleep(PAUSE_S)
        await asyncio.sleep(2.5 * TTL_S)
        lost = set(leases) - {each.ID for each in (await go.call("Lease/LeaseLeases", timeout_s=TTL_S)).leases}
        require(not lost, "renewals", f"{len(lost)} of {LEASES} leases have expired after a pause of {PAUSE_S} s")
