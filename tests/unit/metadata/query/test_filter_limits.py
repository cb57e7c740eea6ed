"""Very long and very deep filters get an answer or a stated limit, and errors give advice that works."""

import re

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata, FilterError, InvalidValue
from synod.metadata.mlflow.api import MlflowError, MlflowStore
from synod.metadata.query.filters import DEPTH_MAX


@pytest.fixture
async def runs(tmp_path, monkeypatch):
    """A store with runs of the type that `start_run` uses, whose metrics rise from N to 10 - N."""
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        for number in (2, 1, 3):
            async with md.execution("synod.run", name=f"r{number}") as run:
                await run.log(0, dict.fromkeys(("m", "val.m"), float(number)))
                await run.log(1, dict.fromkeys(("m", "val.m"), 10.0 - number))
        yield md


async def names(md, source="", **options):
    return [run.name for run in await md.find("synod.run", source, **options)]


@pytest.mark.heavy
async def test_long_and_deep_filters_are_answered(runs):
    nested = "metrics.m = 9"
    for _ in range(DEPTH_MAX - 1):
        nested = f"metrics.m < 0 OR metrics.m > 0 AND ({nested})"
    for source in (
        "id=1 OR " * 1100 + "name='r1'",
        "id>1 AND " * 1100 + "name='r1'",
        "metrics.m=1 OR " * 600 + "metrics.m=9",
        f"metrics.m IN ({'1,' * 4900}9)",
        f"name IN ({','.join(repr(str(number)) for number in range(1500))},'r1')",
        "NOT " * (DEPTH_MAX - 1) + "name != 'r1'",
        nested,
    ):
        assert await names(runs, source) == await names(runs, source, order_by="metrics.m") == ["r1"]


@pytest.mark.parametrize(
    "source", ["id = 1 OR " * 1100 + "id = 2", "NOT " * 1100 + "id = 1", "(" * 1100 + "id = 1"], ids=len
)
async def test_a_filter_beyond_a_limit_is_told_the_limit(runs, source):
    with pytest.raises(FilterError, match=r"at most 10000 characters|more than 100 deep"):
        await names(runs, source)


async def test_mlflow_answers_long_lists_and_refuses_the_rest(runs):
    search = MlflowStore(runs, "file:///unused/").search.search
    found, _ = await search(["0"], f"run_id NOT IN ({','.join(repr(str(number)) for number in range(20_000))})")
    assert len(found) == 3
    for prefix in ("metrics.m > 1 AND ", "metrics.m > 1 OR ", "NOT ", "("):
        with pytest.raises(MlflowError, match=r"at most 100 conditions|at position"):
            await search(["0"], prefix * 1100 + "metrics.m > 1")


@pytest.mark.parametrize("metric", ["m", '"val.m"'])
async def test_the_advice_about_best_can_be_followed(runs, metric):
    with pytest.raises(FilterError) as raised:
        await names(runs, order_by=f"metrics.{metric}.best")
    lowest, highest = re.findall(r"(\S+) if (?:lower|higher)", str(raised.value))
    assert await names(runs, order_by=lowest) == await names(runs, order_by=highest) == ["r1", "r2", "r3"]
    with pytest.raises(FilterError) as raised:
        await names(runs, f"metrics.{metric}.best_step = 0")
    lowest, highest = re.findall(r"(\S+) if (?:lower|higher)", str(raised.value))
    assert [len(await names(runs, f"{field} = 0")) for field in (lowest, highest)] == [3, 0]


async def test_a_type_of_the_user_is_advised_to_declare_the_direction(runs):
    await runs.define_type("Train", kind="execution")
    with pytest.raises(FilterError, match=re.escape("define_type('Train', kind='execution', metrics={'m': 'min'})")):
        await runs.find("Train", order_by="metrics.m.best")
    await runs.define_type("Train", kind="execution", metrics={"m": "min"})
    assert not (await runs.find("Train", order_by="metrics.m.best")).items


def test_the_direction_can_be_declared_for_the_runs_of_start_run(md):
    md.define_type("synod.run", kind="execution", metrics={"loss": "min"})
    for name, values in {"a": [1, 9], "b": [5, 5]}.items():
        with md.execution("synod.run", name=name, properties={"host": "node"}) as run:
            for step, value in enumerate(values):
                run.log(step, {"loss": value, "acc": value})
    with pytest.raises(FilterError, match=re.escape("define_type('synod.run', kind='execution', metrics={'acc':")):
        md.find("synod.run", order_by="metrics.acc.best")
    md.define_type("synod.run", kind="execution", metrics={"acc": "max"})
    for condition in ("metrics.loss.best = 1", "metrics.acc.best = 9"):
        assert [run.name for run in md.find("synod.run", condition)] == ["a"]
    for more in ({"properties": {"a": int}}, {"index": ["host"]}, {"description": "mine"}, {"kind": "artifact"}):
        with pytest.raises(InvalidValue, match="reserved"):
            md.define_type("synod.run", **{"kind": "execution", "metrics": {"acc": "min"}} | more)
