"""Queries by metric summaries and tags, with several writers and across layouts."""

import asyncio
import math
import random
import tarfile
from typing import Any

import pytest

from replica.client import connect
from replica.client.errors import MaybeCommitted
from synod.metadata import AsyncMetadata, FilterError, InvalidValue, Metadata, MetricSummary, NotFound, StaleRevision
from synod.metadata.maintenance.check import check
from synod.metadata.query import pages
from synod.metadata.storage.keys import LAYOUT
from tests.formats.metadata.__main__ import RUNS
from tests.unit.metadata.query.metrics_support import ARCHIVES

VALUES = [*(number / 4 for number in range(-8, 9)), math.nan, math.inf, -math.inf]


def names(page: Any) -> list[str | None]:
    return [each.name for each in page]


@pytest.fixture
def runs(lab, store):
    """Forty runs whose metrics two clients wrote in random order, with the expected summaries."""
    draw = random.Random(5)
    lab.define_type("Train", kind="execution", metrics={"acc": "max", "loss": "min"})
    other = Metadata(store, prefix=lab._prefix)
    true: dict[str, MetricSummary | None] = {}
    for number in range(40):
        run = lab.put_execution("Train", name=f"r{number:02}", properties={"epochs": number % 3})
        logged: list[tuple[int, float]] = []
        for _ in range(draw.randrange(5)):
            some = sorted((draw.randrange(9), draw.choice(VALUES)) for _ in range(draw.randint(1, 3)))
            draw.choice((lab, other)).log_metrics(run, {"acc": some})
            logged += some
        if number % 4:
            lab.tag(run, {"stage": draw.choice(["baseline", "tuned"]), "by": f"someone {number}"})
        true[run.name] = summary(logged) if logged else None
    return lab, true


def summary(logged: list[tuple[int, float]]) -> MetricSummary:
    step = max(step for step, _ in logged)
    values = [(value, at) for at, value in logged if not math.isnan(value)]
    low, high = min(values, default=(None, 0)), max(values, key=lambda each: (each[0], -each[1]), default=(None, 0))
    last = [value for at, value in logged if at == step][-1]
    return MetricSummary(last=last, step=step, min=low[0], min_step=low[1], max=high[0], max_step=high[1])


@pytest.mark.heavy
def test_a_summary_covers_the_points_of_all_writers(runs):
    md, true = runs
    found = {each.name: each for each in md.find("Train", limit=100)}
    read = md.summaries(found.values())
    for name, expected in true.items():
        assert str(read[found[name].id].get("acc")) == str(expected), name


@pytest.mark.heavy
def test_filters_and_orders_by_metrics_agree_with_the_definition(runs):
    md, true = runs
    for part in ("last", "min", "max"):
        known = {name: getattr(each, part) for name, each in true.items() if each is not None}
        known = {name: value for name, value in known.items() if value is not None and not math.isnan(value)}
        for bound in (-1.0, 0.0, 0.5, 3.0):
            expected = sorted(name for name, value in known.items() if value < bound)
            assert names(md.find("Train", f"metrics.acc.{part} < {bound}", limit=100)) == expected
            both = sorted(name for name, value in known.items() if -1 <= value <= bound)
            assert names(md.find("Train", f"metrics.acc.{part} >= -1 AND metrics.acc.{part} <= {bound}")) == both
        for sign in ("", "-"):
            ordered, token = [], None
            while True:
                page = md.find("Train", order_by=[f"{sign}metrics.acc.{part}", "-name"], limit=7, page=token)
                ordered += names(page)
                if (token := page.next) is None:
                    break
            falling = sorted(true, reverse=True)
            direction = -1 if sign else 1
            expected = sorted(
                (each for each in falling if each in known),
                key=lambda each, known=known, direction=direction: direction * known[each],
            )
            assert ordered == expected + [each for each in falling if each not in known]


def test_the_best_comes_first_and_is_never_nan(runs):
    md, true = runs
    greatest = max(each.max for each in true.values() if each is not None and each.max is not None)
    best = md.find("Train", order_by="metrics.acc.best", limit=1)[0]
    assert true[best.name].max == greatest
    worst = md.find("Train", "metrics.acc.best > -100", order_by="-metrics.acc.best", limit=1)[0]
    assert true[worst.name].max <= true[best.name].max
    with pytest.raises(FilterError, match="best direction of 'f1'"):
        md.find("Train", "metrics.f1.best > 1")


@pytest.mark.heavy
def test_runs_of_several_types_are_sorted_together(runs):
    md, true = runs
    md.define_type("Tune", kind="execution")
    for number in range(5):
        run = md.put_execution("Tune", name=f"t{number}")
        md.log_metrics(run, {"acc": [(1, number - 2.1)]})
    known = {name: each.max for name, each in true.items() if each is not None and each.max is not None}
    known |= {f"t{number}": number - 2.1 for number in range(5)}
    expected = sorted(sorted(known), key=lambda name: -known[name])
    found, token = [], None
    while len(found) < len(expected):
        page = md.find(kind="execution", order_by=["-metrics.acc.max", "name"], limit=6, page=token)
        found, token = found + names(page), page.next
    assert found[: len(expected)] == expected


@pytest.mark.heavy
def test_a_large_experiment_or_index_range_does_not_change_the_result(runs, monkeypatch):
    md, _ = runs
    everything = md.put_context("Project", "crowded")
    for each in md.find("Train", "name != 'r07'", limit=100):
        md.associate(each, everything)
    questions = [
        ("context = 'crowded'", ["metrics.acc.max", "name"]),
        ("context = 'crowded' AND metrics.acc.min > -1", ["-metrics.acc.last", "name"]),
        ("metrics.acc.last < 3 AND properties.epochs > 0", ["metrics.acc.best", "name"]),
        ("tags.stage = 'baseline' AND context = 'crowded'", ["metrics.acc.best", "name"]),
        ("metrics.acc.max > 0", "id"),
        ("metrics.acc.max > 0", "-id"),
    ]
    answers = []
    for candidates in (512, 16, 4):
        monkeypatch.setattr(pages, "CANDIDATE_BATCH", candidates)
        monkeypatch.setattr(pages, "PAGE_KEYS_MAX", candidates)
        answers.append([names(md.find("Train", asked, order_by=order, limit=9)) for asked, order in questions])
    assert answers[0] == answers[1] == answers[2]
    assert all(answers[0])


def test_tags_are_searchable_and_leave_immutable_objects_unchanged(lab):
    version = lab.publish(lab.draft("dataset", "hospital"))
    plain = lab.put_artifact("Data", name="plain")
    lab.tag(version, {"stage": "baseline", "owner": "Ada"})
    lab.tag(plain, {"stage": "tuned"})
    lab.tag(version, {"owner": None, "stage": "it's"})
    assert lab.tags(version) == {"stage": "it's"}
    assert lab.get(version) == version
    assert names(lab.find(None, "tags.stage = 'it''s'")) == [version.name]
    assert names(lab.find(kind="artifact", filter="tags.stage IS NOT NULL", order_by="-tags.stage")) == [
        "plain",
        version.name,
    ]
    assert not lab.find(None, "tags.owner = 'Ada'")
    with pytest.raises(NotFound):
        lab.tag(1 << 41, {"stage": "x"})
    with pytest.raises(InvalidValue, match="the tag 'stage' must be a string, not int"):
        lab.tag(plain, {"stage": 3})


def test_dates_and_lists_are_compared(md):
    md.define_type("Data", properties={"parts": "json"})
    md.put_artifact("Data", name="x", properties={"parts": ["train", "test"]})
    for asked, count in [
        ("create_time > '2020-01-01'", 1),
        ("create_time < '2020-01-01T12:30+02:00'", 0),
        ("properties.parts = 'test'", 1),
        ("properties.parts = 'other'", 0),
    ]:
        assert len(md.find("Data", asked)) == count, asked
    with pytest.raises(FilterError, match="'2026-01-31'"):
        md.find("Data", "create_time > 'yesterday'")


def test_a_batch_of_many_metrics_is_complete_and_searchable(lab):
    run = lab.put_execution("Train", name="wide")
    for last in (1.0, 2.0):
        lab.log_metrics(run, {f"m{number}": [(1, number * last)] for number in range(150)})
    assert names(lab.find("Train", "metrics.m149 = 298 AND metrics.m149.min = 149")) == ["wide"]
    assert len(lab.summaries([run])[run.id]) == 150


def test_a_resend_after_a_lost_response_gives_the_same_summary(store, lab, monkeypatch):
    run = lab.put_execution("Train", name="lost")

    async def log(inner: Any) -> None:
        md = AsyncMetadata(inner, prefix=lab._prefix)
        execute = inner.execute
        lost = 0

        async def losing(operation: Any) -> Any:
            nonlocal lost
            answer = await execute(operation)
            lost += 1
            if lost % 2:
                raise MaybeCommitted("the answer was lost")
            return answer

        await md.log_metrics(run, {"acc": [(1, 3.0)]})
        monkeypatch.setattr(inner, "execute", losing)
        await md.log_metrics(run, {"acc": [(2, 5.0)]})
        monkeypatch.undo()
        await asyncio.gather(*(md.log_metrics(run, {"acc": [(step, 1.0)]}) for step in range(3, 9)))

    store.call(log)
    assert lab.summaries([run], names=["acc"])[run.id]["acc"] == MetricSummary(
        last=1.0, step=8, min=1.0, min_step=3, max=5.0, max_step=2
    )


def test_there_is_a_store_of_each_layout():
    assert [path.name for path in ARCHIVES] == [f"{number}.tar.xz" for number in range(1, LAYOUT + 1)]


@pytest.mark.heavy
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.removesuffix(".tar.xz"))
def test_runs_of_every_earlier_layout_are_found_by_their_metrics(tmp_path, archive):
    with tarfile.open(archive) as packed:
        packed.extractall(tmp_path, filter="data")
    with connect(f"file:{tmp_path / 'data'}") as store:
        md = Metadata(store)
        before = md.revision()
        assert len(md.find("Train")) == RUNS
        run = md.by_name("Train", "run 3")
        md.log_metrics(run, {"acc": [(9, 0.0)]})
        if archive.name == "1.tar.xz":
            with pytest.raises(StaleRevision, match="are available from"):
                md.find("Train", "metrics.acc > 0", at=before)
        best = md.find("Train", "metrics.loss > 12", order_by="-metrics.acc.max")
        assert names(best) == ["run 4", "run 3"]
        assert md.summaries([run])[run.id] == {
            "acc": MetricSummary(last=0.0, step=9, min=0.0, min_step=9, max=1.3, max_step=1),
            "loss": MetricSummary(last=13.0, step=2, min=4 / 3, min_step=2, max=13.0, max_step=2),
        }
        report = store.call(check)
        assert not report.count, report.faults


def test_open_clients_keep_working_after_a_migration(tmp_path):
    with tarfile.open(ARCHIVES[0]) as packed:
        packed.extractall(tmp_path, filter="data")
    with connect(f"file:{tmp_path / 'data'}") as store:
        training, asking = Metadata(store), Metadata(store)
        with training.execution("Train", name="new") as run:
            run.log(1, {"acc": 7.0})
            run.flush()
            assert names(asking.find("Train", "metrics.acc >= 7")) == ["new"]
            run.log(2, {"acc": 8.0})
        assert names(asking.find("Train", "metrics.acc = 8")) == ["new"]
