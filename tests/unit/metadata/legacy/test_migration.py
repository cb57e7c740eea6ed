"""The migration of stores of every earlier layout."""

import shutil
import tarfile
from itertools import count
from pathlib import Path

import pytest

from replica.client import Put, SynodError, connect
from synod.metadata import AsyncMetadata, Metadata, WrongLayout
from synod.metadata.legacy import migration
from synod.metadata.maintenance.check import check
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import LAYOUT
from tests.formats import metadata as samples
from tests.formats.metadata.__main__ import ARTIFACTS, RUNS
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.transfer.backup.conftest import root

__all__ = ["root"]


class Interrupted(Exception):
    pass


def interrupt(_step, _batches):
    raise Interrupted


def open_sample(layout, directory):
    with tarfile.open(Path(samples.__file__).with_name(f"{layout}.tar.xz")) as archive:
        archive.extractall(directory, filter="data")
    return connect(f"file:{directory / 'data'}")


def contents(md):
    return [
        (obj, md.history(obj), md.edges(obj), {name: repr(list(md.metric(obj, name))) for name in md.metric_names(obj)})
        for obj in md.find_all()
    ]


@pytest.mark.heavy
@pytest.mark.parametrize("layout", range(1, LAYOUT))
def test_a_store_reads_the_same_after_every_batch_of_its_upgrade(tmp_path, layout):
    with open_sample(layout, tmp_path) as store:
        md = Metadata(store)
        before, interruptions = contents(md), 0
        assert [md.upgrade(dry_run=True).before for _ in range(2)] == [layout] * 2
        while md.upgrade(dry_run=True).steps:
            try:
                Metadata(store).upgrade(progress=interrupt)
            except Interrupted:
                interruptions += 1
            assert (contents(md), store.call(check).faults) == (before, [])
        assert (interruptions > 0, md.upgrade().before, list(store.range(prefix="md/m/"))) == (True, LAYOUT, [])
        store.compact(md.revision())
        assert contents(md) == before


def test_the_sample_of_layout_3_has_its_addresses_histories_and_points(tmp_path):
    with open_sample(3, tmp_path) as store:
        md = Metadata(store)
        store.compact(md.revision())
        assert all(list(store.range(prefix=f"md/{letter}/")) for letter in "RCHF")
        for run in (md.by_name("Train", f"run {number}") for number in range(RUNS)):
            assert md.files(run)["notes.txt"].uri.startswith(f"{ARTIFACTS}stores/")
            assert [state.state for state in md.history(run).states] == ["COMPLETE", "RUNNING"]
            assert sorted(point.step for point in md.metric(run, "loss")) == [0, 1, 1, 2, 2]


def test_a_step_continues_at_its_cursor_and_a_finished_one_is_not_repeated(md, monkeypatch):
    starts = []

    async def step(_db, cursor):
        starts.append(cursor)
        yield cursor + b"x"

    monkeypatch.setattr(migration, "STEPS", {"step": step})
    md.store.put(f"{md._prefix}layout", b"2")
    with pytest.raises(Interrupted):
        md.upgrade(progress=interrupt)
    assert ([md.upgrade().steps for _ in range(2)], starts) == ([("step",), ()], [b"", b"x"])


def test_a_new_store_needs_no_upgrade(md):
    revision = md.revision()
    assert (md.upgrade().steps, md.revision()) == ((), revision)


def is_migrated(md):
    report = md.upgrade(dry_run=True)
    return (report.before, report.steps, list(md.store.range(prefix="md/m/"))) == (LAYOUT, (), [])


FIRST_WRITES = {
    "a transaction": lambda md, run: md.tag(run, {"a": "1"}),
    "points": lambda md, run: md.log_metrics(run, {"new": [(0, 1.0)]}),
    "a resume": lambda md, run: md.resume(run, step=99, reopen=True).__enter__().finish(),
    "a bulk load": lambda md, _: load_one(md),
    "gc": lambda md, _: md.gc(),
}


def load_one(md):
    with md.load() as load:
        load.put_artifact("Model", name="loaded")


@pytest.mark.parametrize("write", FIRST_WRITES)
@pytest.mark.parametrize("layout", range(1, LAYOUT))
def test_reads_leave_an_old_layout_and_the_first_write_migrates_it(tmp_path, layout, write):
    with open_sample(layout, tmp_path) as store:
        md = Metadata(store)
        revision, run = md.revision(), md.by_name("Train", "run 1")
        points = repr(list(md.metric(run, "loss")))
        contents(md), md.gc(dry_run=True), store.call(check)
        assert (md.revision(), md.upgrade(dry_run=True).before) == (revision, layout)
        FIRST_WRITES[write](md, run)
        assert (is_migrated(md), store.call(check).faults) == (True, [])
        assert [repr(list(md.metric(run, "loss", at=at))) for at in (None, revision)] == [points] * 2


@pytest.mark.heavy
@pytest.mark.parametrize("layout", range(1, LAYOUT))
def test_the_next_write_completes_a_migration_that_died_at_any_request(tmp_path, layout):
    with open_sample(layout, tmp_path / "whole") as store:
        before = contents(Metadata(store))
    shutil.rmtree(tmp_path / "whole")
    for stop in count(1):
        with open_sample(layout, tmp_path / "died") as store:
            md, died = Metadata(store), False
            try:
                store.call(lambda inner, stop=stop: AsyncMetadata(Flaky(inner, stop, before=False)).define_type("A"))
            except SynodError:
                died = True
            assert (contents(md), store.call(check).faults) == (before, []), stop
            md.define_type("B")
            assert (contents(md), store.call(check).faults, is_migrated(md)) == (before, [], True), stop
        shutil.rmtree(tmp_path / "died")
        if not died:
            break
    assert stop > 20


@pytest.mark.parametrize("layout", range(1, LAYOUT))
def test_an_open_client_migrates_an_old_layout_that_has_come_back(tmp_path, layout):
    with open_sample(layout, tmp_path) as store:
        md = Metadata(store)
        old, run = list(store.range(prefix="md/")), md.by_name("Train", "run 1")
        points = repr(list(md.metric(run, "loss")))
        for write in ("a transaction", "points", "a transaction"):
            FIRST_WRITES[write](md, run)
            assert (is_migrated(md), repr(list(md.metric(run, "loss")))) == (True, points)
            store.delete_range(prefix="md/")
            for item in sorted(old, key=lambda item: item.create_revision):
                store.put(item.key, item.value)


def test_a_write_that_cannot_migrate_is_refused(tmp_path):
    async def write(inner):
        await (db := Database(inner)).open()
        await db.execute(Put(b"md/x", b""))

    with open_sample(2, tmp_path) as store, pytest.raises(WrongLayout, match="synod md upgrade"):
        store.call(write)
