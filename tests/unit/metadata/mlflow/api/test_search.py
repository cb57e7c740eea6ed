"""The search syntax, and the search of runs against a model that evaluates every run."""

import math
import random

import pytest

from replica.client import Put
from synod.metadata.index import leaders, scans
from synod.metadata.mlflow.api import MlflowError, MlflowStore
from synod.metadata.mlflow.api.entities import Metric, Pair
from synod.metadata.mlflow.api.filters import parse_filter, parse_order_by
from synod.metadata.mlflow.api.paging import paginate
from synod.metadata.mlflow.api.run_search import GRAMMAR
from synod.metadata.query.evaluator import compile_condition
from synod.metadata.query.syntax import Condition, Field, Order

pytestmark = pytest.mark.heavy

FRAGMENTS = [
    *("metrics", "params", "tags", "attributes", "dataset", "run_id", "name", "x", "é", "AND", "OR", "NOT", "IN", "IS"),
    *(
        "NULL",
        "LIKE",
        "ILIKE",
        "DESC",
        "1",
        "-1.5e3",
        "9" * 5000,
        "1e999",
        "'a'",
        "'%_\\'",
        "tags.t = ",
        "metrics.m > ",
    ),
    *"..   ''\"`(),=<>!\\%\x00\n",
]


def test_conditions_and_orders_are_parsed():
    source = (
        "metrics.`val/loss` <= 1e-3 and tags.mlflow.user ilike \"A%\" AND run_id NOT IN ('a',) AND params.p IS NULL"
    )
    assert parse_filter(source, GRAMMAR) == [
        Condition(Field("metric", "val/loss"), "<=", 0.001),
        Condition(Field("tag", "mlflow.user"), "ILIKE", "A%"),
        Condition(Field("attribute", "run_id"), "NOT IN", ("a",)),
        Condition(Field("param", "p"), "IS NULL", None),
    ]
    assert parse_order_by(['metrics."a b" desc', "created"], GRAMMAR) == [
        Order(Field("metric", "a b"), descending=True),
        Order(Field("attribute", "start_time")),
    ]


@pytest.mark.parametrize(
    "source",
    ["metrics.m > '1'", "params.p = 1", "params.p > '1'", "x = 'a'", "a.b = 'c'", "tags.t = 'a' OR tags.t = 'b'"],
)
def test_an_invalid_filter_is_rejected_with_its_position(source):
    with pytest.raises(MlflowError, match="at position") as caught:
        parse_filter(source, GRAMMAR)
    assert caught.value.status == 400


def test_any_text_is_parsed_or_rejected():
    rng = random.Random(1)
    parsed = 0
    for _ in range(4000):
        source = "".join(rng.choices(FRAGMENTS, k=rng.randint(1, 7)))
        for attempt in (
            lambda text: [compile_condition(each)(None) for each in parse_filter(text, GRAMMAR)],
            lambda text: parse_order_by([text], GRAMMAR),
            lambda text: paginate([1, 2], [(int, False)], 1, text),
        ):
            try:
                parsed += bool(attempt(source))
            except MlflowError as error:
                assert error.status == 400  # noqa: PT017 - either outcome is allowed
    assert parsed > 20


def test_like_does_not_backtrack():
    def like(pattern, text):
        return compile_condition(Condition(Field("tag", "t"), "LIKE", pattern))(text)

    assert not like("%a" * 200 + "%b", "a" * 8000)
    assert like("a%b_%c", "a-b-b\nc")
    assert like("100\\%", "100%")
    assert not like("100\\%", "1000")


def value_of(run, field):
    if field.entity == "attribute":
        return getattr(run.info, field.key)
    values = {each.key: each.value for each in getattr(run.data, f"{field.entity}s")}
    return float(values[field.key]) if field.entity == "metric" and field.key in values else values.get(field.key)


def expected(runs, source, order_by):
    found = [
        run
        for run in sorted(runs, key=lambda run: (-run.info.start_time, run.info.run_id))
        if run.info.lifecycle_stage == "active"
        and all(compile_condition(each)(value_of(run, each.field)) for each in parse_filter(source, GRAMMAR))
    ]
    for field, descending in reversed(parse_order_by(order_by, GRAMMAR)):
        missing = [run for run in found if value_of(run, field) is None]
        nan = [run for run in found if str(value_of(run, field)) == "nan"]
        rest = [run for run in found if run not in missing + nan]
        found = sorted(rest, key=lambda run, field=field: value_of(run, field), reverse=descending) + nan + missing
    return found


async def change_at_random(server, rng, run_id, step):
    identity = await server.runs.identify(run_id)
    await server.runs.restore(identity)
    value = rng.choice([1.0, 2.0, 3.0, math.nan])
    await rng.choice(
        [
            lambda: server.logger.log_batch(run_id, [Metric(rng.choice("mn"), value, rng.randrange(9))]),
            lambda: server.metadata.log_metrics(identity, {"m": [(step % 3, value)]}),
            lambda: server.metadata.tag(identity, {"t": rng.choice([None, "a", "b", "a" * 64 + "b"])}),
            lambda: server.metadata.log_params(identity, {"p": rng.choice([0.1, 9, 10])}),
            lambda: server.logger.log_batch(run_id, tags=[Pair("mlflow.runName", f"r{step}")]),
            lambda: server.runs.update(run_id, "FAILED", 5, None),
            lambda: server.runs.delete(identity),
        ]
    )()


@pytest.mark.parametrize("few_entries", [1, 1000])
async def test_searches_follow_the_writes_of_another_server(mlflow, other, monkeypatch, few_entries):
    monkeypatch.setattr(scans, "FEW_ENTRIES", few_entries)
    rng = random.Random(few_entries)
    filters = ["", "metrics.m > 1", "metrics.m != 2", "tags.t IS NULL", "tags.t LIKE '%b'", "params.p = '0.10'"]
    orders = ["metrics.m", "metrics.n DESC", "tags.t DESC", "params.p", "status", "run_name DESC"]
    run_ids = []
    for step in range(36):
        if len(run_ids) < 16:
            run_ids.append((await other.runs.create("0", start_time=rng.randrange(5))).info.run_id)
        for run_id in rng.choices(run_ids, k=2):
            await change_at_random(other, rng, run_id, step)
        source, order_by = rng.choice(filters), rng.sample(orders, rng.randrange(3))
        found, token = await mlflow.search.search(["0"], source, order_by=order_by, max_results=4)
        while token:
            page, token = await mlflow.search.search(["0"], source, order_by=order_by, max_results=4, token=token)
            found += page
        ids = [await other.runs.identify(each) for each in run_ids]
        runs = (await other.reader.read(ids, await other.reader.revision())).values()
        assert found == expected(runs, source, order_by), (step, source, order_by)


async def test_a_stale_index_entry_changes_no_result(mlflow, run_id):
    entry = mlflow.metadata.keys.value_entry("last:m", 5.0, await mlflow.runs.identify(run_id), 1)
    await mlflow.metadata.store.execute(Put(entry, b""))
    assert await mlflow.search.search(["0"], "metrics.m > 1") == ([], None)


async def test_a_run_whose_lease_expired_is_found_as_failed(mlflow, run_id):
    assert len((await mlflow.search.search(["0"], "status = 'RUNNING'"))[0]) == 1
    await mlflow.metadata.store.delete(mlflow.metadata.keys.run_markers(await mlflow.runs.identify(run_id))[1])
    (found,), _ = await mlflow.search.search(["0"], "status = 'FAILED'")
    assert (found.info.status, found.info.end_time) == ("FAILED", None)


async def test_a_cached_run_follows_its_points_edges_and_neighbours(mlflow, other, run_id):
    await other.runs.update(run_id, "FINISHED", 2000, None)
    md, identity = other.metadata, await other.runs.identify(run_id)
    await md.define_type("Data")
    data = await md.put_artifact("Data", name="d")
    for change in (
        lambda: other.logger.log_batch(run_id, [Metric("m", 1.0, 1, 1)]),
        lambda: other.logger.log_batch(run_id, params=[Pair("p", "1")]),
        lambda: md.backend.db.transact("import", lambda txn: md.backend.writer.link(txn, "input", data.id, identity)),
        lambda: md.update(data, digest="changed"),
    ):
        (before,), _ = await mlflow.search.search(["0"])
        loads = mlflow.index.statistics.search_loads
        assert ((await mlflow.search.search(["0"]))[0], mlflow.index.statistics.search_loads) == ([before], loads)
        await change()
        assert (await mlflow.search.search(["0"]))[0] == [await other.reader.get(run_id)] != [before]


async def test_a_page_from_the_leading_rows_is_that_of_a_full_sort(mlflow, monkeypatch):
    monkeypatch.setattr(scans, "FEW_ENTRIES", 2)
    rng = random.Random(1)
    for number in range(60):
        run_id = (await mlflow.runs.create("0", start_time=rng.randrange(5))).info.run_id
        metrics = [Metric("m", rng.choice([*range(9), "NaN"]), 1, 0)] if number % 7 else []
        await mlflow.logger.log_batch(run_id, metrics, [Pair("p", str(number % 20))])
    runs, _ = await mlflow.search.search(["0"])
    for source in ("", "params.p = '3'", "metrics.m > 1"):
        for order_by in (["metrics.m"], ["metrics.m DESC", "params.p"], ["run_name"], ["metrics.absent"]):
            page, _ = await mlflow.search.search(["0"], source, order_by=order_by, max_results=2)
            assert page == expected(runs, source, order_by)[:2], (source, order_by)


async def test_the_default_experiment_is_older_than_the_one_that_stores_it(mlflow):
    await mlflow.experiments.create("first")
    experiments, _ = await mlflow.experiments.search("", [], "ALL", 5, None)
    assert [experiment.name for experiment in experiments] == ["first", "Default"]


@pytest.mark.parametrize("ranked_max", [12, 100])
async def test_a_first_search_by_a_metric_reads_only_the_leading_runs(mlflow, monkeypatch, ranked_max):
    monkeypatch.setattr(leaders, "ENTRIES_MIN", 1)
    monkeypatch.setattr(leaders, "RANKED_MAX", ranked_max)
    rng, experiments, run_ids = random.Random(ranked_max), ["0", await mlflow.experiments.create("other")], []

    async def log(run_id, time_ms):
        value = rng.choice([*range(-15, 15), -0.0, 0.5, "NaN", "Infinity"])
        await mlflow.logger.log_batch(run_id, [Metric("m", value, time_ms, 0)], tags=[Pair("t", rng.choice("ab"))])

    async def search_first(source, order_by):
        fresh = MlflowStore(mlflow.metadata, mlflow.artifacts)
        page, token = await fresh.search.search(["0"], source, order_by=order_by, max_results=3)
        following, _ = await fresh.search.search(["0"], source, order_by=order_by, max_results=3, token=token)
        return page + following if token else page

    for number in range(80):
        run_ids.append((await mlflow.runs.create(experiments[number % 4 == 0], start_time=number % 3)).info.run_id)
        for _ in range(number % 9 and 2):  # the latest point need not be the last
            await log(run_ids[-1], rng.randrange(9))
    await mlflow.metadata.backend.merger.merge_all()
    await mlflow.search.search(["0"], order_by=["metrics.m DESC"], max_results=2)
    assert mlflow.index.statistics.search_loads < 50
    for unmerged in (0, 8, 20):
        for run_id in rng.sample(run_ids, unmerged):
            await log(run_id, 10 + unmerged)
        runs, _ = await mlflow.search.search(["0"])
        for source in ("", "tags.t = 'a'", "metrics.m > 9", "metrics.m < -13"):
            for order_by in (["metrics.m"], ["metrics.m DESC", "tags.t"], ["metrics.absent"]):
                assert await search_first(source, order_by) == expected(runs, source, order_by)[:6], (source, order_by)
