"""`find` gives the same pages with the index as without it, also while runs change between the pages."""

import math
import random

import pytest

from synod.metadata import FilterError
from synod.metadata.index import cells, scans
from synod.metadata.query.pages import PageScanner
from synod.metadata.runs.attempts.starter import AttemptStarter
from synod.metadata.runs.lifecycle.records import Attempt, Begin, Header, Launch
from tests.support.sweeps import sweep

pytestmark = pytest.mark.heavy

VALUES = [0, 1, 1.5, 2**60, 2**60 + 1, True, "", "a", "a" * 70, "a" * 70 + "b", "é", None, [1, "a"], {"x": 1}]
FILTERS = [
    *("", "params.p = 1", "params.p > 0", "params.p < 'b'", "params.p IN ('a', 1.5)", "params.p LIKE 'aa%'"),
    *("params.p IS NULL OR metrics.m.max > 1", "NOT tags.t = 'x'", "metrics.m <= 2 AND tags.t = 'x'", "params.p = '1'"),
    *("context = 'ours'", "context IN ('ours', 'theirs')", "context != 'ours'", "state = 'FAILED'", "name LIKE 'r1%'"),
    *("params.p = 'None'", "params.p != 'a'", "params.p = '[1, \"a\"]'", "params.p NOT IN ('None', '[]')"),
]
ORDERS = [
    "id",
    "-id",
    "-created",
    "revision",
    "params.p",
    "-params.p",
    "-metrics.m",
    "metrics.m.min",
    "tags.t",
    "state",
]


async def change(site, rng, runs, experiments, step):
    writer, run = site.writer, rng.choice(runs)
    md = writer.metadata

    async def add():
        runs.append(await site.add_run(rng.choice(experiments), f"r{step}"))

    await rng.choice(
        [
            add,
            lambda: md.log_params(run, {"p": rng.choice(VALUES)}),
            lambda: md.log_params(run, {"p": rng.choice(VALUES)}),
            lambda: md.log_metrics(run, {"m": [(step, rng.choice([1.0, 2.0, 3.0, math.nan]))]}),
            lambda: md.tag(run, {"t": rng.choice(["x", "y", None])}),
            lambda: writer.runs.move(run, int(rng.choice(experiments))),
            lambda: site.store.delete(md.keys.run_markers(run)[1]),
        ]
    )()


async def page_of(md, source, order, token, at):
    try:
        page, related = await md.find_beside(None, source, kind="execution", order_by=order, limit=2, page=token, at=at)
    except FilterError as error:
        return str(error), None
    return repr((page.items, related)), page.next


@pytest.mark.parametrize(("seed", "steps"), [(1, 15), pytest.param(2, sweep(300), marks=pytest.mark.heavy)])
async def test_pages_equal_those_of_a_scan_of_the_store(site, monkeypatch, seed, steps):
    monkeypatch.setattr(scans, "FEW_ENTRIES", 3)
    rng, console = random.Random(seed), site.console()
    experiments = [site.ours, await site.writer.experiments.create("theirs")]
    runs = [await site.add_run(experiments[number % 2], f"r{number}") for number in range(6)]
    for step in range(20):
        await change(site, rng, runs, experiments, step)
    for step in range(20, 20 + steps):
        source, order, token = rng.choice(FILTERS), rng.sample(ORDERS, rng.randint(1, 2)), None
        for _ in range(3):
            at = None if token else await site.writer.metadata.revision()  # a merge may write in the background
            expected = await page_of(site.writer.metadata, source, order, token, at)
            assert await page_of(console.metadata, source, order, token, at) == expected, (step, source, order)
            await change(site, rng, runs, experiments, step)
            if (token := expected[1]) is None:
                break


async def test_a_second_page_needs_no_scan_although_runs_have_changed(site, monkeypatch):
    md = site.console().metadata
    runs = [await site.add_run(site.ours, "run", loss) for loss in (1.0, 2.0, 3.0)]
    monkeypatch.delattr(PageScanner, "first_objects")
    first = await md.find(kind="execution", order_by="metrics.loss", limit=1)
    await md.log_metrics(runs[1], {"loss": [(1, 0.0)]})
    await site.add_run(site.ours, "later", 1.5)
    (second,) = await md.find(kind="execution", order_by="metrics.loss", limit=1, page=first.next)
    assert second.id == runs[1]


async def test_a_second_page_has_the_former_name_of_a_context(site):
    md = site.console().metadata
    runs = [await site.add_run(site.ours, "run") for _ in range(6)]
    query = {"filter": "context LIKE 'ou%'", "kind": "execution", "order_by": "created"}
    first = await md.find(**query, limit=1)
    await site.writer.experiments.rename(site.ours, "renamed")
    assert [each.id for each in await md.find(**query, page=first.next)] == runs[1:]


async def test_an_experiment_that_does_not_exist_has_no_runs(site):
    console = site.console()
    await site.add_run(site.ours, "run")
    assert not (await console.metadata.find(None, "context_id = 5 AND params.name = 'run'", kind="execution")).items
    for source in ("", "params.name = 'run'"):
        assert await console.search.search(["5"], source) == ([], None)


@pytest.mark.parametrize("begins_inside", [True, False])
async def test_a_past_revision_has_its_own_members_although_a_run_has_moved_back(site, begins_inside):
    md, theirs = site.console().metadata, await site.writer.experiments.create("theirs")
    home, away = (site.ours, theirs) if begins_inside else (theirs, site.ours)
    run, query = await site.add_run(home, "run"), {"filter": "context = 'ours'", "kind": "execution"}
    await md.find(**query)
    await site.writer.runs.move(run, int(away))
    revision = await md.revision()
    await site.writer.runs.move(run, int(home))
    await md.find(**query)
    assert [each.id for each in await md.find(**query, at=revision)] == ([] if begins_inside else [run])


async def test_a_filter_with_more_fields_than_a_partition_keeps_loses_no_match(site, monkeypatch):
    monkeypatch.setattr(cells, "PROJECTIONS_MAX", 3)
    md = site.console().metadata
    runs = [await site.add_run(site.ours, f"r{number}", number) for number in range(5)]
    source = " OR ".join(f"params.{name} = 'r4'" for name in ("a", "b", "c", "name"))
    found = await md.find(None, source, kind="execution", order_by="metrics.loss", limit=1)
    assert [each.id for each in found] == runs[4:]


async def test_parameters_that_another_training_replaces_leave_the_index(site):
    md, indexed = site.writer.metadata, site.console().metadata
    run = await site.add_run(site.ours, "resnet")
    await site.add_run(site.ours, "other")

    async def found(source):
        page, _ = await indexed.find_beside(None, source, kind="execution", order_by=["params.name"])
        return [each.id for each in page.items]

    assert (await found("params.name = 'resnet'"), await found("params.name IS NULL")) == ([run], [])
    attempt = Attempt(run=run, launch=Launch(name="vit"), time_ms=2, step=0, has_params=True)
    header = Header(key="vit", url="", prefix="md/", actor="", attempt=attempt, begin=Begin(type="", name="vit"))
    await AttemptStarter(md.backend, header, 0).resume(run)
    assert (await found("params.name = 'resnet'"), await found("params.name IS NULL")) == ([], [run])
