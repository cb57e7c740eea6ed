"""Every page of the console takes one consensus round, and a bounded number of requests."""

import pytest
from plotly.graph_objects import Figure

import synod
from replica.console.app import ROUTES
from tests.support.rounds import Meter

PAGES = {
    # route: requests at most, and the URL if it is not the route
    "/runs": (30, "/runs?filter=metrics.loss<2"),
    "/runs/{id:int}": (13, "/runs/{run}"),
    "/runs/{id:int}/files": (13, "/runs/{run}/files"),
    "/runs/{id:int}/logs": (14, "/runs/{run}/logs"),
    "/compare": (6, "/compare?runs={run}"),
    "/curves.json": (9, "/curves.json?runs={run}&metric=loss"),
    "/means.json": (38, "/means.json?group=params.lr&metric=loss"),
    "/artifacts": (27, ""),
    "/artifacts/{id:int}": (14, "/artifacts/{model}"),
    "/artifacts/{id:int}/files": (4, "/artifacts/{model}/files"),
    "/artifacts/{id:int}/data": (12, "/artifacts/{model}/data"),
    "/files/{id:int}": (10, "/files/{run}?path=notes.txt"),
    "/metric-names.json": (5, "/metric-names.json?runs={run}"),
    "/experiments": (12, ""),
    "/experiments/{id:int}": (19, "/experiments/{experiment}"),
    "/runs.csv": (40, ""),
    "/artifacts.csv": (58, ""),
    "/experiments.csv": (16, ""),
    "/models": (17, ""),
    "/models/{name:path}": (28, "/models/m"),
    "/promotions": (30, "/promotions?name=m"),
    "/versions": (5, ""),
    "/versions/{name:path}": (19, "/versions/m"),
    "/lineage/{id:int}": (6, "/lineage/{model}"),
    "/mlflow-link": (3, "/mlflow-link?experiment={experiment}"),
    "/audit": (12, ""),
}

MEDIA_PAGES = {
    "/files/{id:int}/table.json": (2, "/files/{tables}/table.json"),
    "/files/{id:int}/figure.json": (2, "/files/{figures}/figure.json"),
    "/media.json": (12, "/media.json?runs={media}"),
    "/histograms.json": (2, "/histograms.json?files={histograms}"),
}

UNMETERED = {"/cluster", "/live", "/live.json"}
"""These show the replicas' status, or follow a watch."""


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))


def test_every_page_has_a_budget():
    assert {route for route, _ in ROUTES} == PAGES.keys() | MEDIA_PAGES.keys() | UNMETERED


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


async def test_the_pages_of_media_keep_their_budgets(console):
    await check_budgets(console, MEDIA_PAGES, **await log_media(console.md))


async def log_media(md, text="t"):
    """Return the ids for the URLs of `MEDIA_PAGES`."""
    async with md.execution("synod.run") as media:
        await media.log(
            {text: synod.Table([[text]]), "f": Figure(layout={"template": None, "title": text}), "h": [1, 2]}
        )
    files = {name.partition("/")[0]: file.id for name, file in (await md.files(media.id)).items()}
    return {"media": media.id, **files}


async def check_budgets(console, pages, **ids):
    meter = Meter()
    meter.attach(console.md.store)
    exceeded = {}
    for route, (requests, template) in pages.items():
        url = (template or route).format(**ids)
        assert not (await console.get(url)).is_error, url
        with meter.measure() as cost:
            await console.get(url)
        if cost.rounds != 1 or cost.requests > requests:
            exceeded[route] = cost.rounds, cost.requests, cost.log
    assert not exceeded
