"""Randomized queries on metrics, in any order and under concurrent writes, agree with a naive evaluation."""

import asyncio
import math
import operator
import random
from collections import defaultdict

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata, Metadata
from synod.metadata.model.errors import FilterError
from synod.metadata.query import candidates, index_cache, indexes, pages, range_cache
from synod.metadata.query.index_cache import IndexCache
from tests.support.sweeps import sweep

pytestmark = pytest.mark.heavy

VALUES = [*(number / 4 for number in range(-8, 9)), math.nextafter(0.5, 0), math.nextafter(0.5, 1), math.nan, math.inf,
          -math.inf]  # fmt: skip
OPERATORS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, "<=": operator.le, ">": operator.gt,
             ">=": operator.ge}  # fmt: skip


class Runs:
    """Runs that two clients write, with a reference model of their state."""

    def __init__(self, md: Metadata, draw: random.Random) -> None:
        self.md, self.draw = md, draw
        self.writers = (md, Metadata(md.store, prefix=md._prefix))
        self.true: dict[int, dict[str, object]] = {}
        self.points: defaultdict[int, dict[str, list[tuple[int, float]]]] = defaultdict(lambda: defaultdict(list))
        md.define_type("Train", kind="execution", properties={"epochs": int, "note": str}, index=["epochs"])
        md.define_type("Tune", kind="execution", properties={"epochs": int, "note": str})

    def step(self) -> None:
        """Create a run, log to one, or delete one."""
        draw, kind = self.draw, self.draw.random()
        if kind < 0.3 or not self.true:
            properties = {"epochs": draw.choice([0, 1, 2, 1 << 60]), "note": draw.choice("ab")}
            run = self.md.put_execution(draw.choice(["Train", "Train", "Tune"]), properties=properties)
            self.true[run.id] = {"created": run.created, "type": run.type, **properties}
        elif kind < 0.95:
            run, name = draw.choice(list(self.true)), draw.choice(["loss", "acc"])
            some = sorted((draw.randrange(9), draw.choice(VALUES)) for _ in range(draw.randint(1, 3)))
            draw.choice(self.writers).log_metrics(run, {name: some})
            self.points[run][name] += some
        else:
            run = draw.choice(list(self.true))
            self.md.delete(run)
            del self.true[run]

    def value(self, run: int, field: str) -> object:
        """Return a field's value in the model, or None."""
        if not field.startswith("metrics."):
            return run if field == "id" else self.true[run][field.removeprefix("properties.")]
        _, name, part = field.split(".")
        points = self.points[run][name]
        if not points:
            return None
        if part == "last":
            return max(enumerate(points), key=lambda each: (each[1][0], each[0]))[1][1]
        return {"min": min, "max": max}[part]((each for _, each in points if not math.isnan(each)), default=None)

    def random_filter(self, depth: int = 2) -> tuple[str, object]:
        """Return a random filter, and a function that evaluates it for a run; None means unknown."""
        draw = self.draw
        kind = draw.random() if depth else 1.0
        if kind < 0.35:
            (left, first), (right, second) = self.random_filter(depth - 1), self.random_filter(depth - 1)
            return f"({left} AND {right})", lambda run: _both(first(run), second(run))
        if kind < 0.55:
            (left, first), (right, second) = self.random_filter(depth - 1), self.random_filter(depth - 1)
            return f"({left} OR {right})", lambda run: _negate(_both(_negate(first(run)), _negate(second(run))))
        if kind < 0.65:
            text, inner = self.random_filter(depth - 1)
            return f"NOT {text}", lambda run: _negate(inner(run))
        field = draw.choice([*(f"metrics.{name}.{part}" for name in ("loss", "acc") for part in ("last", "min", "max")),
                             "properties.epochs"])  # fmt: skip
        if draw.random() < 0.1:
            return f"{field} IS NULL", lambda run: self.value(run, field) is None
        some = draw.sample([-1, 0, 0.5, 0.5, 1, 3, 1 << 60], 2)
        if draw.random() < 0.15:
            return f"{field} IN ({some[0]}, {some[1]})", lambda run: _compared(
                operator.contains, some, run, field, self
            )
        relation = draw.choice(list(OPERATORS))
        return f"{field} {relation} {some[0]}", lambda run: _compared(OPERATORS[relation], some[0], run, field, self)

    def expected(self, predicate, type_name: str | None, order: str) -> list[int]:
        """Return the ids of all matching runs, in order."""
        field, sign = order.removeprefix("-"), -1 if order[0] == "-" else 1

        def place(run: int) -> tuple[object, ...]:
            value = self.value(run, field)
            missing = value is None or value != value  # noqa: PLR0124 - NaN
            return (missing, 0 if missing else sign * value, run)

        meant = [
            run for run, known in self.true.items() if type_name in {None, known["type"]} and predicate(run) is True
        ]
        return sorted(meant, key=place)


def _both(first, second):
    return False if False in {first, second} else None if None in {first, second} else True


def _negate(value):
    return None if value is None else not value


def _compared(relation, constant, run, field, runs):
    value = runs.value(run, field)
    if value is None:
        return None
    return relation(constant, value) if relation is operator.contains else relation(value, constant)


@pytest.mark.parametrize("seed", range(sweep(5)))
def test_pages_match_a_naive_evaluation_under_concurrent_writes(md, monkeypatch, seed):
    draw = random.Random(seed)
    for module, name, value in (
        (pages, "REVISION_BATCH", 8), (pages, "NARROWED_BATCH_MIN", 4), (pages, "CANDIDATE_BATCH", 3),
        (pages, "EDGE_BATCH", 1), (pages, "PAGE_KEYS", 30), (candidates, "CANDIDATE_BATCH", 8),
    ):  # fmt: skip
        monkeypatch.setattr(module, name, value)
    runs = Runs(md, draw)
    for _ in range(150):
        runs.step()
    known = 0
    for _ in range(40):
        monkeypatch.setattr(indexes, "SELECTIVITY_MAX", draw.choice([0.5, 1.0]))
        (text, predicate), type_name = runs.random_filter(), draw.choice(["Train", "Train", None])
        order = draw.choice(["-created", "created", "id", "-id", "metrics.loss.last", "-metrics.acc.max",
                             "-properties.epochs"])  # fmt: skip
        limit = draw.choice([2, 5, 30])
        if draw.random() < 0.5:
            md._async.columns = IndexCache()  # caches the index of the filter, but not that of the order
        md.find(type_name, text, kind="execution", limit=1)
        md.store.call(lambda _: md._async.columns.wait_loaded())
        expected = runs.expected(predicate, type_name, order)
        first = runs.value(expected[0], order.removeprefix("-")) if expected else 0
        if "metrics." in order and (first is None or math.isnan(first)):
            with pytest.raises(FilterError, match="none of the selected runs has the metric"):
                md.find(type_name, text, kind="execution", order_by=order, limit=limit)
            continue
        found, token = [], None
        while True:
            page = md.find(type_name, text, kind="execution", order_by=order, limit=limit, page=token)
            found += [each.id for each in page]
            if (token := page.next) is None:
                break
            runs.step()
        assert found == expected, (text, type_name, order)
        known += sum(len(each) > 0 for each in md._async.columns._indexes.values())
    assert known


@pytest.mark.parametrize("changes", [5, 15])
async def test_concurrent_queries_and_writes_do_not_interfere(monkeypatch, changes):
    for module, name, value in (
        (index_cache, "CHANGES_MIN", changes), (indexes, "SELECTIVITY_MAX", 1.0),
        (pages, "EDGE_BATCH", 2), (pages, "CANDIDATE_BATCH", 2),
        (range_cache, "REVISIONS_PER_READ", 2), (range_cache, "CONCURRENT_READS", 1), (range_cache, "KEYS_PER_READ", 1),
    ):  # fmt: skip
        monkeypatch.setattr(module, name, value)
    draw = random.Random(3)
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.define_type("Train", kind="execution", metrics={"a": "max"})
        runs = [(await md.put_execution("Train")).id for _ in range(12)]

        async def log() -> None:
            for _ in range(draw.randrange(8)):
                await md.log_metrics(draw.choice(runs), {draw.choice("abc"): [(draw.randrange(9), draw.random())]})

        async def ask() -> None:
            for _ in range(draw.randrange(9)):
                await asyncio.sleep(0)
            text = " AND ".join(f"metrics.{each} > 0.3" for each in draw.sample("abc", draw.randint(1, 3)))
            order, limit = draw.choice(["id", "-created", "metrics.a.last", "-metrics.a.last"]), draw.randint(1, 5)
            try:
                page = await md.find("Train", text, order_by=order, limit=limit)
            except FilterError:
                assert "metrics.a" in order
                assert "metrics.a" not in text
                return
            # A new client has empty caches.
            fresh = await AsyncMetadata(store).find("Train", text, order_by=order, limit=limit, at=page.revision)
            assert page == fresh

        for _ in range(40):
            await asyncio.gather(log(), *(ask() for _ in range(6)))
