"""A run that is moved between stores again and again, while either of them continues it."""

import hashlib
import uuid
from contextlib import suppress
from itertools import count

import pytest
from msgspec.structs import replace

import synod
from synod.metadata import InvalidValue
from synod.metadata.runs.attempts.forks import link_tags
from synod.metadata.runs.attempts.records import Outcome
from synod.metadata.transfer import export, import_records
from synod.metadata.transfer.records import ObjectRecord, PointsRecord
from synod.metadata.uploads.files import record_upload
from tests.support.uploads import begin_upload
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.runs.attempts.attempts_support import by_attempt, log_steps

from .restore_support import add, call, curve, move, records_of
from .support import content_of

pytestmark = pytest.mark.heavy


@pytest.fixture(autouse=True)
def _ten_steps(md):
    md.define_type("Train", kind="execution")
    with md.execution("Train", name="job", params={"lr": 1}) as run:
        log_steps(run, range(10), 1)


JOB = "Train:job"


def resume(md, step, steps, value, name="loss"):
    with md.resume(md.lookup(JOB), step=step, reopen=True) as run:
        log_steps(run, steps, value, name)
        run.log_params({"lr": value} if name == "loss" else {})


def as_of_0_5(records):
    kept = [each for each in records if not (isinstance(each, PointsRecord) and "/" in each.object)]
    return [replace(each, history=[]) if isinstance(each, ObjectRecord) else each for each in kept]


@pytest.mark.parametrize("step", [None, 10])
@pytest.mark.parametrize("convert", [list, as_of_0_5])
def test_a_run_that_the_team_has_evaluated_gets_the_rest_of_its_training(md, team, step, convert):
    add(team, convert(records_of(md)))
    resume(team, step, [10], 7, "test")
    resume(md, step, range(10, 20), 2)
    for target, source in ((team, md), (md, team)):
        assert not add(target, convert(records_of(source))).conflicts
        assert (curve(target, JOB), target.metric_names(JOB)) == ([1] * 10 + [2] * 10, ["loss", "test"])
    revision = team.revision()
    assert not +add(team, convert(records_of(md))).added
    assert (len(team.attempts(JOB)), team.revision()) == (3, revision)


@pytest.mark.parametrize("own_step", [10, 15, 99])
def test_a_point_of_the_copy_in_a_shared_metric_stays_and_stops_nothing(md, team, own_step):
    add(team, records_of(md))
    team.log_metrics(JOB, {"loss": [(own_step, 7)]})
    resume(md, 10, range(10, 20), 2)
    assert not add(team, records_of(md)).conflicts
    assert sorted(curve(team, JOB)) == [1] * 10 + [2] * 10 + [7]


@pytest.mark.parametrize(("end", "shown"), [(12, [1] * 8 + [2] * 7), (20, [1] * 5 + [3] * 15)])
def test_two_continuations_are_both_kept_and_never_mixed(md, team, end, shown):
    add(team, records_of(md))
    resume(md, 8, range(8, 15), 2)
    resume(team, 5, range(5, end), 3)
    planned = add(team, records_of(md), dry_run=True).conflicts
    (conflict,) = add(team, records_of(md)).conflicts
    assert ("both are kept" in conflict, planned) == (True, [conflict])
    assert not add(team, records_of(md)).conflicts
    add(md, records_of(team))
    assert curve(team, JOB) == curve(md, JOB) == shown
    assert [len(points) for points in by_attempt(team, JOB)] == [10, 7, end - 5]
    assert sorted(each.params["lr"] for each in team.attempts(JOB)) == [1, 2, 3]


@pytest.mark.parametrize("convert", [list, as_of_0_5])
def test_an_older_export_after_one_without_attempts_changes_no_curve(md, team, convert):
    resume(md, 8, range(8, 12), 2)
    older = convert(records_of(md))
    resume(md, None, range(12, 20), 3)
    add(team, records_of(md, as_released=True))
    assert not add(team, older).conflicts
    assert curve(team, JOB) == curve(md, JOB)


def test_media_that_the_source_has_deleted_stop_nothing(md, team):
    with md.resume(md.lookup(JOB), step=10, reopen=True) as run:
        for step in (10, 11):
            run.log({"sample": synod.Table([[1]], ["x"]), "loss": 2}, step=step)
    add(team, records_of(md, as_released=True))
    md.delete(md.find("synod.file")[0])
    resume(md, 12, range(12, 20), 3)
    assert not add(team, records_of(md)).conflicts
    assert (curve(team, JOB), len(team.files(JOB))) == (curve(md, JOB), 2)


@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_backup_has_every_attempt(md, team, tmp_path, is_repeated):
    for step, value in ((5, 2), (None, 3)):
        if is_repeated:
            move(md, team, tmp_path / "backup")
        resume(md, step, range(3, 8), value)
    move(md, team, tmp_path / "backup")
    assert (team.attempts(JOB), by_attempt(team, JOB)) == (md.attempts(JOB), by_attempt(md, JOB))
    assert curve(team, JOB) == curve(md, JOB)


def test_parquet_has_every_attempt(md, team, tmp_path):
    parquet = pytest.importorskip("synod.metadata.transfer.parquet")
    resume(md, 5, range(3, 8), 2)
    call(md, lambda inner: parquet.write_parquet(export(inner), tmp_path / "tables"))
    add(team, parquet.read_parquet(tmp_path / "tables"))
    assert (team.attempts(JOB), by_attempt(team, JOB)) == (md.attempts(JOB), by_attempt(md, JOB))


@pytest.mark.parametrize("source_type", ["Train", "Later"])
def test_a_restored_fork_finds_its_source_under_another_id(md, team, tmp_path, source_type):
    team.define_type("Other", kind="execution")
    md.define_type("Later", kind="execution")
    source = md.put_execution(source_type, name="source")
    md.tag(md.put_execution("Train", name="fork"), link_tags(source, 5, "first"))
    move(md, team, tmp_path / "backup")
    assert team.fork_source("Train:fork").run == team.lookup(f"{source_type}:source")


@pytest.mark.parametrize(
    "damage",
    [
        {"key": "a/b"},
        {"key": "first"},
        {"is_creator": True},
        {"time_ms": 1 << 70},
        {"first_step": 1 << 70},
        {"outcome": Outcome("job", "FINE", "")},
        {"params": {"lr": 1 << 70}},
    ],
)
def test_an_export_with_damaged_attempts_is_refused_whole(md, team, damage):
    resume(md, 5, range(5, 8), 2)
    records = records_of(md)
    (run,) = [each for each in records if isinstance(each, ObjectRecord)]
    run.history[1] = replace(run.history[1], **damage)
    with pytest.raises(InvalidValue, match=r"are damaged.*Nothing was added"):
        add(team, records)
    assert not team.types()


def test_points_of_an_attempt_that_the_export_does_not_list_are_reported(md, team):
    resume(md, 5, range(5, 8), 2)
    stray = PointsRecord(object=f"{md.lookup(JOB).id}/hidden/other", metric="loss", points=[(1, 1.0, 1)])
    assert add(team, [*records_of(md), stray]).left_out.total() == 1


def test_hidden_media_of_an_mlflow_client_outlive_their_run_in_a_detached_one(md, root):
    run = md.put_execution("Train", external_id="a" * 32)
    name = f"images/sample+step+3+timestamp+1+{uuid.uuid4()}.png"
    path = root / "0" / run.external_id / "artifacts" / name
    call(md, lambda inner: begin_upload(inner, path.as_uri()))
    path.parent.mkdir(parents=True)
    path.write_bytes(b"pixels")
    digest = "sha256:" + hashlib.sha256(b"pixels").hexdigest()
    call(md, lambda inner: record_upload(inner, run.id, name, path.as_uri(), digest))
    with md.resume(run, step=2, reopen=True):
        pass
    assert (md.files(run), list(md.attempts(run)[0].media)) == ({}, [name])
    first = md.detach_attempt(run, 1)
    md.delete(run, cascade=True)
    md.gc(grace_s=0)
    assert content_of(md.files(first)[name]) == b"pixels"
    md.delete(first, cascade=True)
    md.gc(grace_s=0)
    assert not path.exists()


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("is_repeated", [False, True])
def test_an_import_that_dies_at_any_request_is_finished_by_the_next(md, monkeypatch, is_repeated):
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0.0)
    earlier = records_of(md) if is_repeated else []
    resume(md, 5, range(3, 8), 2)
    records, expected = records_of(md), (md.attempts(JOB), by_attempt(md, JOB), curve(md, JOB))

    async def interrupt(store):
        flaky = Flaky(store, request, before=False)
        with suppress(synod.SynodError):
            await import_records(synod.AsyncMetadata(flaky), records)
        return flaky.steps

    for request in count(1):
        with synod.connect("memory:") as store:
            team = synod.Metadata(store)
            add(team, earlier)
            sent = store.call(interrupt)
            add(team, records)
            assert (team.attempts(JOB), by_attempt(team, JOB), curve(team, JOB)) == expected, request
        if sent < request:
            break
    assert request > 10
