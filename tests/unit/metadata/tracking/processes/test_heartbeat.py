"""Which failed renewals of a run's lease count as an outage, after which the run is reclaimed."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from replica.client import connect_async
from replica.client.errors import Closed, LeaseUnknown, MaybeCommitted, Unavailable
from synod.metadata import AsyncMetadata, RunLost
from synod.metadata.tracking.processes import heartbeat

TTL_S = 0.03


async def lose_lease(monkeypatch, *, paused_s):
    """Let a renewal fail after ``paused_s``, and the next find the lease gone. Return the number of reclaims."""
    clock = SimpleNamespace(seconds=0.0)
    errors = [Unavailable("no quorum"), LeaseUnknown("it has expired"), Closed("the store is closed")]

    async def renew_lease(*_, **__):
        clock.seconds += paused_s
        raise errors.pop(0)

    lease = SimpleNamespace(id=1, ttl_s=TTL_S, abandon=lambda: None)
    store = SimpleNamespace(lease=AsyncMock(return_value=lease), renew_lease=renew_lease)
    monkeypatch.setattr(heartbeat, "now", lambda: clock.seconds)
    monkeypatch.setattr(heartbeat, "reclaim_run", AsyncMock())
    keeper = heartbeat.Heartbeat(SimpleNamespace(db=SimpleNamespace(store=store)), TTL_S, reclaim=False)
    await keeper.grant()
    keeper.attach()
    await keeper.keep(SimpleNamespace(id=7))
    return heartbeat.reclaim_run.await_count


async def test_a_run_is_reclaimed_after_an_outage(monkeypatch):
    assert await lose_lease(monkeypatch, paused_s=0) == 1


async def test_a_renewal_that_a_pause_interrupted_is_no_outage(monkeypatch):
    with pytest.raises(RunLost, match="its lease ended"):
        await lose_lease(monkeypatch, paused_s=60)


async def test_a_run_starts_although_its_first_lease_has_ended(monkeypatch):
    leases, grant = [], heartbeat.Heartbeat.grant

    async def grant_before_outage(keeper):
        leases.append(await grant(keeper))
        if len(leases) == 1:
            await store.revoke_lease(leases[0])
        return leases[-1]

    monkeypatch.setattr(heartbeat.Heartbeat, "grant", grant_before_outage)
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.define_type("Training", kind="execution")
        async with md.execution("Training", name="only") as run:
            assert len(leases) == 2
        assert (await md.get(run.id)).state == "COMPLETE"


async def test_a_run_starts_although_its_lease_ends_before_a_lost_transaction_is_resent(monkeypatch):
    leases, lost, grant = [], [], heartbeat.Heartbeat.grant

    async def record_grant(keeper):
        leases.append(await grant(keeper))
        return leases[-1]

    async def lose_the_first(self, operation, **options):
        if not lost and any(getattr(each, "lease", 0) for each in getattr(operation, "then", ())):
            lost.append(operation)
            await store.revoke_lease(leases[0])
            raise MaybeCommitted("no answer")
        return await execute(self, operation, **options)

    monkeypatch.setattr(heartbeat.Heartbeat, "grant", record_grant)
    async with connect_async("memory:") as store:
        md, execute = AsyncMetadata(store), type(store).execute
        await md.define_type("Training", kind="execution")
        monkeypatch.setattr(type(store), "execute", lose_the_first)
        async with md.execution("Training", name="only") as run:
            assert (len(lost), len(leases)) == (1, 2)
        assert (await md.get(run.id)).state == "COMPLETE"
