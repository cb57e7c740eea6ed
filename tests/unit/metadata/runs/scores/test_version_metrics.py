"""A version knows its step and its own metrics, and retention can keep the best."""

import math

import pytest
from click.testing import CliRunner

import synod
from synod.cli.md.group import md as md_command
from synod.metadata.api import fluent
from synod.metadata.model import now_ms
from synod.metadata.model.errors import InvalidValue
from synod.metadata.tracking import recorder
from synod.metadata.tracking.artifacts.files import StorageUnreachable
from synod.metadata.tracking.saved_versions import SavedVersions
from synod.metadata.tracking.upload.late_models import OutputRegistrar
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.tracking.artifacts.checkpoint_order_support import next_millisecond

# ruff: noqa: F811

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]

LOSSES = (0.5, 0.125, math.nan, 0.125, 9.0)


@pytest.fixture
def weights(tmp_path):
    (path := tmp_path / "weights").write_bytes(b"weights")
    return path


def train(run, weights, **options):
    for loss in LOSSES:
        run.log({"val/loss": loss})
        run.log_model(weights, "net", metrics={"val/loss": loss}, **options)
    return run


def steps(job, **options):
    return [version.step for version in job.md.model_versions("net", **options)]


@pytest.mark.parametrize("offline", [False, True])
def test_versions_have_the_values_of_their_time_and_sort_by_them(job, weights, tmp_path, offline):
    train(job.start(offline=offline), weights).finish()
    assert not job.sync()
    assert steps(job, order_by="metrics.val/loss") == [1, 3, 0, 4, 2]
    assert steps(job, order_by="-metrics.`val/loss`", run=job.run) == [4, 0, 1, 3, 2]
    job.md.set_stage("net@2", "Production")
    job.md.backup(tmp_path / "backup")
    (copy := synod.Metadata(job.store, prefix=f"copy-{job.prefix}")).restore(tmp_path / "backup")
    version = copy.resolve("net@2")
    assert (version.step, version.metrics, sorted(version.properties)) == (
        1,
        {"val/loss": 0.125},
        ["synod.content", *["synod.default_step"] * offline, "synod.scoring"],
    )
    with pytest.raises(InvalidValue, match="they have val/loss"):
        steps(job, order_by="metrics.loss")


def test_the_callers_step_and_metrics_count_and_a_default_step_gives_no_value(job, weights):
    with job.start() as run:
        for loss in (3.0, 2.0, 1.0):
            run.log({"loss": loss})
        run.log_model(weights, "net", step=7, metrics={"test": {"acc": 1}, "note": "good"})
        run.log_model(weights, "net", step=2)
    assert [(each.step, each.metrics) for each in job.md.model_versions(run=job.run)] == [
        (7, {"test.acc": 1.0}),
        (2, {}),
    ]


def test_the_default_steps_of_an_offline_resume_continue_those_of_the_run(job, weights):
    train(job.start(), weights).finish(PREEMPTED)
    train(job.start(offline=True), weights).finish()
    assert not job.sync()
    assert steps(job) == list(range(10))


@pytest.mark.parametrize(("offline", "has_step"), [(False, False), (True, True), (True, False)])
def test_older_versions_show_only_what_can_be_derived(job, weights, monkeypatch, offline, has_step):
    async def nothing(*_):
        return {}

    monkeypatch.setattr(OutputRegistrar, "_read_fields", nothing)
    monkeypatch.setattr(SavedVersions, "add", lambda _self, _model, _id, checkpoint, _given: (checkpoint, {}))
    with job.start(offline=offline) as run:
        for step in range(3):
            run.log({"loss": step})
            run.log_model(weights, "net", properties={"step": step} if has_step else {})
            next_millisecond()
    next_millisecond()
    job.sync()
    expected = [(step, {"loss": step}) if has_step or not offline else (None, {}) for step in range(3)]
    assert [(each.step, each.metrics) for each in job.md.model_versions("net")] == expected
    monkeypatch.setattr(fluent, "now_ms", now_ms)
    with job.start(step=0, reopen=True) as run:
        run.log({"loss": 7})
    assert not any(each.metrics for each in job.md.model_versions("net"))


@pytest.mark.parametrize("offline", [False, True])
def test_retention_keeps_the_best_besides_the_last(job, weights, offline):
    train(job.start(offline=offline), weights, keep=1, keep_best={"val/loss": "min"}).finish()
    assert not job.sync()
    assert (steps(job), job.md.resolve("net").step) == ([1, 4], 4)


def test_retention_spares_only_the_last_version_that_was_marked_as_best(job, weights):
    for attempt in ((0, 1, 2), (3, 4)):
        run = job.start()
        for step in attempt:
            run.log_model(weights, "net", step=step, keep=1, best=step < 2, background=True)
        run.flush()
        run.finish(PREEMPTED)
    assert steps(job) == [1, 4]


def test_an_outage_of_the_storage_does_not_drop_the_best(job, weights, monkeypatch):
    def fail(*_, **__):
        raise StorageUnreachable("down")

    with job.start() as run, monkeypatch.context() as outage:
        outage.setattr("synod.metadata.tracking.artifacts.files._upload", fail)
        for step, loss in enumerate(LOSSES):
            run.log({"loss": loss}, step=step)
            run.log_model(weights, "net", step=step, keep=1, keep_best={"loss": "min"}, best=not step, background=True)
            run._started._recorder.files.wait()
        assert len(run._started._recorder.files) == 3
    assert steps(job) == [0, 1, 4]


def test_a_misspelled_metric_purges_nothing(job, weights, caplog):
    train(job.start(), weights, keep=1, keep_best={"val_loss": "min"}).finish()
    assert len(steps(job)) == len(LOSSES)
    assert caplog.text.count("keep_best= names 'val_loss'") == 1


def test_invalid_retention_is_refused_and_many_metrics_are_limited(job, weights, caplog):
    with job.start() as run:
        for options in ({"keep_best": {"a": "min"}}, {"keep": 1, "keep_best": "a"}, {"best": "a"}, {"step": 0.5}):
            with pytest.raises(InvalidValue):
                run.log_model(weights, "net", **options)
        metrics = dict.fromkeys([*map(str, range(500)), "the longest"], 1.0)
        version = run.log_model(weights, "net", metrics=metrics, keep=1, keep_best={"the longest": "max"})
    assert (version.version, len(version.metrics)) == ("1", recorder.MODEL_METRICS_MAX)
    assert "the longest" in version.metrics
    assert "metrics= selects" in caplog.text


def test_the_commands_prune_and_sort_by_a_metric(job, weights):
    def command(line):
        result = CliRunner().invoke(md_command, [*line.split(), "--endpoints", job.store.url, "--prefix", job.prefix])
        assert result.exit_code == 0, result.output
        return [row.split()[-2:] for row in result.output.splitlines()]

    train(job.start(), weights).finish()
    command(f"prune {job.run.id} --keep 1 --pattern net --keep-best val/loss min")
    heading, last, best = command("versions net --order-by -metrics.val/loss")
    assert (heading, last[0], best) == (["STEP", "val/loss"], "4", ["1", "0.125"])
    shown = command("show net@2")
    assert ["step", "1"] in shown
    assert ["=", "0.125"] in shown
