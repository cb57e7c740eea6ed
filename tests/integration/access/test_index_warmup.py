"""Under access control, a team's first visitor lets the console fill that team's index, and no other."""

import pytest

from replica.access.teams import team_prefix
from synod.console.mlflow.index_warmup import IndexWarmer
from synod.metadata import AsyncMetadata
from tests.integration.access.teams_console_support import ANN, BOB, bearer, site
from tests.unit.console.stores.index_support import SEARCH
from tests.unit.console.stores.index_warmup_support import add_runs, warming
from tests.unit.metadata.index.engine_support import until

pytestmark = pytest.mark.heavy

__all__ = ["site"]


async def test_each_team_is_filled_with_the_rights_of_its_visitor(site, monkeypatch):
    teams = {"vision": ANN, "vision-2": BOB}
    experiments = {team: await add_runs(AsyncMetadata(site.admin, prefix=team_prefix(team))) for team in teams}
    async with warming(monkeypatch, endpoints=site.address, teams=True, timeout_s=60) as (client, done):
        assert (await client.get("/t/vision-2/experiments", headers=bearer(ANN))).is_client_error
        for filled, (team, token) in enumerate(teams.items()):
            assert done.warmups == filled
            client.headers.update(bearer(token))
            assert (await client.get(f"/t/{team}/experiments")).is_success
            await until(lambda filled=filled: done.warmups > filled)
            found = await client.post(f"/t/{team}{SEARCH}", json={"experiment_ids": [experiments[team]]})
            assert (len(found.json()["runs"]), done.search_loads) == (3, 0)


async def test_after_a_denial_it_waits_for_the_next_visitor(site, monkeypatch):
    """Each denial is audited in the name of a user who has made no request."""
    auth, used, warm = site.admin.auth, [], IndexWarmer._warm
    await add_runs(site.md)
    await auth.grant_role("bob", "vision-write")

    async def record(self, index, *arguments):
        await warm(self, index, *arguments)
        used.append(index)

    monkeypatch.setattr(IndexWarmer, "_warm", record)
    async with warming(monkeypatch, endpoints=site.address, teams=True, timeout_s=60) as (client, done):
        for token in (ANN, BOB):
            assert (await client.get("/t/vision/experiments", headers=bearer(token))).is_success
        await until(lambda: used)
        for name in ("ann", "bob"):
            await auth.revoke_role(name, "vision-write")
        index = used.pop()
        index.warm_until = 0
        await until(lambda: used)
        await client.get("/t/vision-2/experiments", headers=bearer(BOB))
        await until(lambda: done.warmups == 2)  # the warmer has looked at all stores again
        assert used.count(index) == 1
        await auth.grant_role("bob", "vision-write")
        await client.get("/t/vision/experiments", headers=bearer(BOB))
        await until(lambda: done.warmups == 3)
