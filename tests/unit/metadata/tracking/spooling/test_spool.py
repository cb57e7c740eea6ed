"""The spool's files, and uploads that are interrupted at every step."""

import asyncio
import random
import shutil
import tarfile
from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from replica.client import SynodError, connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.metrics.rows import pack_rows
from synod.metadata.runs.lifecycle.records import (
    FORMATS,
    MEDIA_FORMAT,
    READINGS_FORMAT,
    RETENTION_FORMAT,
    SCORES_FORMAT,
    Begin,
    End,
    Header,
    OutputSpec,
)
from synod.metadata.tracking.spooling import spool
from synod.metadata.tracking.spooling.records import Cursor, Params, Points, Tags
from synod.metadata.tracking.spooling.spool import Log, LogWriter
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from tests.unit.metadata.flaky import Flaky

HEADER = Header(
    key="k",
    url="memory:",
    prefix="md/",
    actor="tester",
    begin=Begin(type="synod.run", name="run", external_id="k", contexts=["default"], time_ms=1),
)


def written(directory, records, prefix="md/"):
    log = LogWriter(directory / "k", "owner", msgspec.structs.replace(HEADER, prefix=prefix))
    for each in records:
        log.append(each)
    log.close()
    return log


def read_all(log):
    found, cursor = [], Cursor()
    while batch := log.read(cursor):
        found += batch.records
        cursor = Cursor(batch.segment, batch.end)
    return found


def points(count):
    return [Points(step, 1, {"loss": float(step)}) for step in range(count)]


def test_records_come_back_in_order_across_segments(tmp_path, monkeypatch):
    monkeypatch.setattr(spool, "SEGMENT_BYTES", 500)
    monkeypatch.setattr(spool, "READ_BYTES", 100)
    records = [*points(40), Tags({"a": "b" * 1000}), *points(3), End("COMPLETE")]
    assert read_all(Log(written(tmp_path, records).path)) == records


def test_a_log_that_is_cut_or_corrupted_anywhere_yields_only_what_was_written(tmp_path):
    records = [*points(4), Params({"lr": 0.1}), *points(2)]
    path = written(tmp_path, records).path
    segment = path / "00000000.log"
    whole = segment.read_bytes()
    for size in range(len(whole)):
        segment.write_bytes(whole[:size])
        found = read_all(Log(path))
        assert found == records[: len(found)]
    draw = random.Random(1)
    for at in range(len(whole)):
        segment.write_bytes(whole[:at] + bytes([whole[at] ^ draw.randrange(1, 256)]) + whole[at + 1 :])
        log = Log(path)
        found = read_all(log)
        assert len(found) == len(records) - 1
        assert all(each in records for each in found)
        assert log.damage, f"byte {at} is corrupt, and nothing says so"


def test_a_full_spool_drops_and_counts_points_but_keeps_the_result(lab, monkeypatch, caplog):
    monkeypatch.setattr(spool, "SEGMENT_BYTES", 300)
    monkeypatch.setattr(spool, "DISK_BYTES_MAX", 900)
    monkeypatch.setattr("synod.metadata.tracking.processes.owner.UPLOAD_EVERY_S", 600)
    with lab.execution("Train") as run:
        for step in range(100):
            run.log(step, {"loss": 1.0})
        run.output("Model")
    stored = len(list(lab.metric(run.id, "loss")))
    assert 0 < stored < 100
    assert int(lab.tags(run.id)["synod.dropped_points"]) == 100 - stored
    assert (run.execution.state, len(lab.find("Model")), len(caplog.records)) == ("COMPLETE", 1, 1)


def test_a_spool_that_cannot_be_created_gives_one_warning(lab, monkeypatch, tmp_path, caplog):
    (tmp_path / "file").touch()
    monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / "file" / "spool"))
    with lab.execution("Train") as run:
        run.log(0, {"loss": 1.0})
    assert (run.execution.state, lab.metric_names(run.id)) == ("COMPLETE", ["loss"])
    assert ["SYNOD_SPOOL" in each for each in caplog.messages] == [True]


async def assert_uploaded_once(store, prefix, outputs):
    md = AsyncMetadata(store, prefix=prefix)
    (run,) = await md.find("synod.run")
    assert (run.state, await md.params(run)) == ("COMPLETE", {"lr": 0.1})
    assert [[point.step for point in each.points] for each in await md.curves([run])] == [[0, 5000]] * 40
    assert len(await md.find("Model", limit=1000)) == outputs
    report = await check(store, prefix=prefix)
    assert not report.count, report.faults


def a_whole_run(directory, outputs, prefix="md/"):
    arguments = {"type": "Model", "uri": "", "digest": "", "properties": {}, "custom": {}, "external_id": None}
    specs = [OutputSpec(arguments | {"name": f"m{number}"}, "") for number in range(outputs)]
    wide = [Points(step, 1, {f"m{number}": 1.0 for number in range(40)}) for step in (5000, 0)]
    written(directory, [Params({"lr": 0.1}), *wide, End("COMPLETE", outputs=specs)], prefix)


class FlakyWrites(Flaky):
    def read(self, operation, **options):
        return self._inner.read(operation, **options) if self.steps <= self._step else super().read(operation)


@pytest.mark.parametrize("before", [pytest.param(True, marks=pytest.mark.slow), False], ids=["unsent", "answer lost"])
@pytest.mark.parametrize("outputs", [2, pytest.param(60, marks=pytest.mark.slow)])
@pytest.mark.heavy
async def test_an_upload_that_dies_at_any_write_shows_all_outputs_or_none_and_is_finished_by_the_next(
    tmp_path, monkeypatch, before, outputs
):
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)
    async with connect_async("memory:") as store:
        for step in range(1, 100):
            prefix = f"p{step}/"
            md = AsyncMetadata(store, prefix=prefix)
            await md.define_type("Model")
            a_whole_run(tmp_path, outputs, prefix)
            flaky = FlakyWrites(store, step, before=before)
            with suppress(SynodError):
                await upload_run(AsyncMetadata(flaky, prefix=prefix).backend, *spooled_runs([tmp_path]))
            visible = len(await md.find("Model", limit=1000))
            assert visible in {0, outputs}
            for run in await md.find(kind="execution"):
                assert sum(edge.kind == "output" for edge in await md.edges(run)) == visible
                assert len((await md.lineage(run)).nodes) == 1 + visible
            assert not (await check(store, prefix=prefix)).count
            if step % 2:
                await md.reap()
            for left in spooled_runs([tmp_path]):
                await upload_run(md.backend, left)
            await assert_uploaded_once(store, prefix, outputs)
            assert spooled_runs([tmp_path]) == []
            if flaky.steps < step:
                break
    assert 8 < step < 99


async def test_uploaders_that_race_commit_each_record_once(tmp_path):
    a_whole_run(tmp_path / "0", 2)
    for copy in "12":
        shutil.copytree(tmp_path / "0", tmp_path / copy)
    async with connect_async("memory:") as store:
        await AsyncMetadata(store).define_type("Model")
        runs = spooled_runs(tmp_path.iterdir())
        await asyncio.gather(*(upload_run(AsyncMetadata(store).backend, each) for each in runs))
        assert [each.status for each in runs] == ["uploaded"] * 3
        await assert_uploaded_once(store, "md/", 2)


async def test_a_result_that_conflicts_stays_in_the_spool_until_the_conflict_is_resolved(tmp_path):
    a_whole_run(tmp_path, 60)
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.define_type("Model")
        taken = await md.put_artifact("Model", name="m59")
        (run,) = spooled_runs([tmp_path])
        await upload_run(md.backend, run)
        assert (run.status, "'m59'" in run.problems[0], len(await md.find("Model"))) == ("failed", True, 1)
        await md.delete(taken)
        await upload_run(md.backend, *spooled_runs([tmp_path]))
        await assert_uploaded_once(store, "md/", 60)


@pytest.mark.parametrize("kept", [1, 2])
async def test_a_copy_that_is_cut_within_a_half_committed_batch_is_reported_and_changes_nothing(
    tmp_path, monkeypatch, kept
):
    names = [f"m{each}" for each in range(40)]
    log = written(tmp_path / "whole", [Points(step, 1, dict.fromkeys(names, 1.0)) for step in range(3)])
    shutil.copytree(tmp_path / "whole", tmp_path / "cut")
    segment = tmp_path / "cut/k" / log.path.name / "00000000.log"
    segment.write_bytes(segment.read_bytes()[: segment.stat().st_size // 3 * kept + 5])

    def interrupted(series, rows):
        yield next(pack_rows(list(series)[:30], rows))
        raise OSError("interrupted")

    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        with monkeypatch.context() as patch:
            patch.setattr("synod.metadata.metrics.appender.pack_rows", interrupted)
            await upload_run(md.backend, *spooled_runs([tmp_path / "whole"]))
        (cut,) = spooled_runs([tmp_path / "cut"])
        await upload_run(md.backend, cut)
        assert (cut.status, "incomplete" in cut.problems[0]) == ("failed", True)
        await upload_run(md.backend, *spooled_runs([tmp_path / "whole"]))
        assert {len(each.points) for each in await md.curves([cut.id])} == {3}


def test_a_spool_of_a_later_format_is_reported_and_left(tmp_path):
    header = written(tmp_path, points(1)).path / "header.json"
    header.write_text(header.read_text().replace('"format":1', '"format":99'))
    (run,) = spooled_runs([tmp_path])
    assert (run.status, "spool format 99" in run.problems[0]) == ("failed", True)


@pytest.mark.heavy
@pytest.mark.parametrize("number", FORMATS)
async def test_the_sample_of_every_spool_format_uploads_whole(tmp_path, number):
    with tarfile.open(Path(__file__).parents[4] / f"formats/spool/{number}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await upload_run(md.backend, *spooled_runs([tmp_path / "spool"]))
        (run,) = await md.find("synod.run", "name = 'sample' AND params.opt.lr = 0.1 AND tags.stage = 'baseline'")
        assert (run.state, [each.value async for each in md.metric(run, "loss")]) == ("COMPLETE", [1.0, 0.5])
        names = {name.partition("+timestamp")[0] for name in await md.files(run)}
        media = {"images/val~sample+step+1", "histograms/weights+step+1", "tables/errors+step+1"}
        assert names == {"notes.txt", *(media if number >= MEDIA_FORMAT else ())}
        assert (await md.resolve("classifier@best")).version == "1"
        if number >= RETENTION_FORMAT:  # from the next format on, its loss was logged after the model
            model = await md.resolve("classifier")
            assert (model.step, model.metrics, model.is_best) == (1, {"loss": 0.5}, True)
        if number >= SCORES_FORMAT:
            assert [each.metrics.get("val") for each in await md.model_versions("disputed")] == [None, 0.2, 0.7]
        elif number == READINGS_FORMAT:
            assert [each.metrics["val"] for each in await md.model_versions("ahead")] == [0.2, 0.7]
