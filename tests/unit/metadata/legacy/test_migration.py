"""The upgrade of stores of every earlier layout."""

import tarfile
from pathlib import Path

import pytest

from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.maintenance import upgrade
from synod.metadata.maintenance.check import check
from synod.metadata.storage.keys import LAYOUT
from tests.formats import metadata as samples
from tests.formats.metadata.__main__ import ARTIFACTS, RUNS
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
        md.backup(tmp_path / "backup")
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

    async def step(_backend, cursor):
        starts.append(cursor)
        yield cursor + b"x"

    monkeypatch.setattr(upgrade, "STEPS", {"step": step})
    md.store.put(f"{md._prefix}layout", b"2")
    with pytest.raises(Interrupted):
        md.upgrade(progress=interrupt)
    assert ([md.upgrade().steps for _ in range(2)], starts) == ([("step",), ()], [b"", b"x"])


def test_a_new_store_needs_no_upgrade(md):
    revision = md.revision()
    assert (md.upgrade().steps, md.revision()) == ((), revision)
