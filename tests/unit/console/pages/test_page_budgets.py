"""Every page of the console takes one consensus round, and a bounded number of requests."""

import pytest

from synod.console.app import ROUTES
from tests import counts
from tests.support.rounds import Meter
from tests.unit.console.pages.page_budgets_support import MEDIA_PAGES, PAGES, log_media

UNMETERED = {"/cluster", "/live", "/live.json"}
"""These show the replicas' status, or follow a watch."""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))


def test_every_page_has_a_budget():
    assert {route for route, _ in ROUTES} == PAGES.keys() | MEDIA_PAGES.keys() | UNMETERED


@pytest.mark.counts
async def test_pages_keep_their_budgets(console, tmp_path):
    md, path = console.md, tmp_path / "notes.txt"
    path.write_text("notes")
    for rate in (1, 2, 3):
        async with md.execution("synod.run", context="e", params={"lr": rate}) as run:
            await run.log(0, {"loss": 1.0})
            await run.log_artifact(path)
            model = await run.log_model(path, "m", aliases="best")
    (experiment,) = await md.contexts_of(run.id)
    await check_budgets(console, PAGES, run=run.id, model=model.id, experiment=experiment.id)


@pytest.mark.counts
async def test_the_pages_of_media_keep_their_budgets(console):
    await check_budgets(console, MEDIA_PAGES, **await log_media(console.md))


async def check_budgets(console, pages, **ids):
    meter = Meter()
    meter.attach(console.md.store)
    for route, template in pages.items():
        url = (template or route).format(**ids)
        assert not (await console.get(url)).is_error, url
        with meter.measure() as cost:
            await console.get(url)
        assert cost.rounds == 1, (route, cost.log)
        counts.check(f"page {route}", cost)
