"""Laws of retention: the best checkpoint is kept and ranked first, and a resume loses none that it has cut off."""

import random

import pytest

import synod
from synod.metadata.tracking.artifacts.files import StorageUnreachable
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.runs.scores.best_checkpoint_support import BEST, command, contents, save, where

__all__ = ["save"]

# ruff: noqa: F811

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]

LOSSES = (0.9, 0.1, 0.5, 0.7)
WAYS = {"online": {}, "background": {"background": True}, "spool": {}}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("order", ["save first", "validate first", "either"])
def test_at_the_same_step_the_best_of_the_curve_is_spared_and_first(job, save, caplog, way, order):
    rng = random.Random(f"{way} {order}")
    losses = [*rng.sample([0.1, 0.3, 0.5], 3), 0.7, 0.9]
    with job.start(step=0, offline=way == "spool") as run:
        for epoch, loss in enumerate(losses):
            run.log({"train": epoch}, step=epoch)
            if is_before := order == "validate first" or (order == "either" and rng.random() < 0.5):
                run.log({"val": loss}, step=epoch)
            save(run, epoch, step=epoch, **BEST, **WAYS[way])
            if not is_before:
                run.log({"val": loss}, step=epoch)
    assert not job.sync()
    assert contents(job, order_by="metrics.val") == [losses.index(0.1), 4]
    assert job.md.resolve("net").metrics == {"train": 4, "val": 0.9}
    assert "until they have" not in caplog.text


@pytest.mark.parametrize("offline", [False, True])
def test_without_steps_no_version_is_purged_until_it_has_a_score(job, save, caplog, offline):
    with job.start(offline=offline) as run:
        run.log({"val": 2.0})
        for epoch, loss in enumerate(LOSSES):
            save(run, epoch, **BEST)
            run.log({"val": loss})
    assert not job.sync()
    assert [each.metrics for each in job.md.model_versions("net")] == [{}] * 4
    (warning,) = (text for text in caplog.messages if "log_model" in text)
    assert "metrics={'val': VALUE}" in warning
    with pytest.raises(synod.MetadataError, match=r"metrics=\{'val': VALUE\}.*'-run.metrics.val'"):
        contents(job, order_by="-metrics.val")
    for number, loss in enumerate(LOSSES[:3], 1):
        job.md.log_metrics(f"net@{number}", {"val": [(0, loss)]})
    job.md.prune(job.run, pattern="net")
    assert contents(job, order_by="metrics.val") == [1, 3]
    assert "These versions have no 'val', so they come last: net@4" in caplog.text


@pytest.mark.parametrize("options", [{"keep": 1}, BEST | {"metrics": {"train": 0}}])
def test_keep_purges_an_unscored_version_that_does_not_await_a_score(job, save, options):
    with job.start() as run:
        save(run, "best", metrics={"val": 0.1}, **BEST)
        save(run, "periodic", **options)
        save(run, "last", metrics={"val": 0.5}, **BEST)
    assert contents(job) == ["best", "last"]


@pytest.mark.parametrize("call", ["prune", "gc"])
def test_prune_and_gc_spare_what_the_training_has_chosen(job, save, call):
    with job.start() as run:
        for epoch, loss in enumerate(LOSSES):
            save(run, epoch, metrics={"val": loss}, keep=3, keep_best={"val": "min"})
    job.md.prune(job.run, pattern="net") if call == "prune" else job.md.gc(keep_checkpoints=1, pattern="net")
    assert contents(job) == [1, 3]


def test_versions_can_be_ordered_by_the_last_values_of_their_runs(job, save):
    for name, acc in (("good", 0.9), ("bad", 0.5)):
        with job.start(key=name) as run:
            save(run, f"early {name}")
            save(run, name)
            run.log({"acc": acc})
    assert contents(job, order_by="-run.metrics.acc") == ["good", "early good", "bad", "early bad"]
    assert not command(job, "versions", "net", "--order-by", "run.metrics.acc").exit_code
    with pytest.raises(synod.MetadataError, match="no run of these versions has the metric 'f1'"):
        contents(job, order_by="run.metrics.f1")


def test_a_validation_that_lags_reaches_its_version_also_in_a_backup_of_the_live_run(job, save, tmp_path):
    run = job.start()
    for step in range(3):
        run.log({"train": step}, step=step)
        save(run, step, step=step)
    for step, loss in enumerate(LOSSES[:3]):
        run.log({"val": loss}, step=step)
    run.flush()
    assert contents(job, order_by="metrics.val") == [1, 2, 0]
    job.md.backup(tmp_path / "backup")
    (copy := synod.Metadata(job.store, prefix=f"copy-{job.prefix}")).restore(tmp_path / "backup")
    assert copy.resolve("net@2").metrics == {"train": 1, "val": 0.1}


def test_the_callers_values_take_precedence_then_and_later(job, save):
    with job.start() as run:
        run.log({"train": 1}, step=0)
        given = save(run, "given", step=0, metrics={"val": 0.3})
        scored = save(run, "scored", step=0)
        job.md.log_metrics(scored, {"val": [(0, 0.8), (1, 0.2)]})
        run.log({"val": 0.9, "test": 0.5}, step=0)
        partial = save(run, "partial", step=1, metrics={"train": 2}, keep=9, keep_best={"val": "min"})
        run.log({"val": 0.9, "test": 0.5}, step=1)
    assert [(each.id, each.metrics) for each in job.md.model_versions("net", order_by="metrics.val")] == [
        (scored.id, {"train": 1, "val": 0.2, "test": 0.5}),
        (given.id, {"val": 0.3}),
        (partial.id, {"train": 2, "val": 0.9}),
    ]


def test_a_value_for_a_version_takes_no_further_round(job, save):
    run, rounds = job.start(), []
    for step in range(2):
        run.log({"train": step}, step=2 * step)
        save(run, step, step=2 * step)
        before = job.md.revision()
        run.log({"val": 0.5}, step=3 * step)  # only the first is at its version's step
        run.flush()
        rounds.append(job.md.revision() - before)
    assert rounds == [1, 1]
    assert [each.metrics.get("val") for each in job.md.model_versions("net")] == [0.5, None]


def test_an_outage_of_the_storage_does_not_drop_a_best_that_was_validated_later(job, save, monkeypatch):
    def fail(*_, **__):
        raise StorageUnreachable("down")

    with job.start() as run, monkeypatch.context() as outage:
        outage.setattr("synod.metadata.tracking.artifacts.files._upload", fail)
        for epoch, loss in enumerate(LOSSES):
            run.log({"train": epoch}, step=epoch)
            save(run, epoch, step=epoch, **BEST, background=True)
            run._started._recorder.files.wait()
            run.log({"val": loss}, step=epoch)
    assert contents(job, order_by="metrics.val") == [1, 3]


@pytest.mark.parametrize("later", [{}, {"keep_best": {"acc": "max"}}])
@pytest.mark.parametrize("way", ["online", "requeued", "outage"])
def test_a_save_that_does_not_repeat_keep_best_spares_the_best(job, save, monkeypatch, way, later):
    def fail(*_, **__):
        raise StorageUnreachable("down")

    run = job.start(step=0)
    with monkeypatch.context() as outage:
        if way == "outage":
            outage.setattr("synod.metadata.tracking.artifacts.files._upload", fail)
        for epoch, loss in enumerate((*LOSSES, 0.8)):
            if way == "requeued" and epoch == 3:
                run.finish(PREEMPTED)
                run = job.start(step=epoch)
            run.log({"val": loss, "acc": epoch}, step=epoch)
            save(run, epoch, step=epoch, **(BEST if epoch < 3 else {"keep": 1, **later}), background=way == "outage")
            run._started._recorder.files.wait()
    run.finish(None)
    assert contents(job) == [1, 4]


def train(job, save, name, steps, *, loss=1.0, keep=2, **options):
    run = job.start(name=name, step=steps[0], params={"arch": name}, **options)
    for step in steps:
        run.log({"val": loss / (step + 1)}, step=step)
        save(run, f"{name} {step}", step=step, keep=keep)
    run.finish(PREEMPTED)


@pytest.mark.parametrize("offline", [False, True])
def test_keep_neither_counts_nor_purges_what_a_resume_has_cut_off(job, save, offline):
    train(job, save, "pre", range(5), keep=3, offline=offline)
    train(job, save, "cool", range(2, 5), loss=2.0, offline=offline)
    assert not job.sync()
    versions = job.md.model_versions("net")
    assert [(each.custom["content"], each.is_cut_off) for each in versions] == [
        ("pre 3", True),
        ("pre 4", True),
        ("cool 3", False),
        ("cool 4", False),
    ]
    assert contents(job, order_by="metrics.val") == ["cool 4", "cool 3", "pre 4", "pre 3"]
    assert contents(job, order_by="-metrics.val") == ["cool 3", "cool 4", "pre 3", "pre 4"]
    assert job.md.resolve("net@latest").custom["content"] == "cool 4"


def test_pruning_keeps_some_of_each_attempt_unless_told_to_purge_them(job, save):
    for name in ("resnet", "mlp", "vit"):
        train(job, save, name, range(2))
    job.md.alias("net@champion", 1)
    job.md.gc(keep_checkpoints=1, pattern="net")
    assert contents(job) == ["resnet 0", "resnet 1", "mlp 1", "vit 1"]
    printed = command(job, "versions", "net").output
    assert (printed.count("(cut off)"), "val" in printed) == (3, True)
    assert max(map(len, printed.splitlines())) <= 120
    assert not command(job, "prune", str(job.run.id), "--keep", "1", "--pattern", "net", "--purge-cut-off").exit_code
    assert contents(job) == ["resnet 0", "vit 1"]


@pytest.mark.parametrize(("step", "left"), [(0, 3), (1, 2)])
def test_only_a_new_start_cuts_off_files(job, step, left):
    for first in (0, step):
        run = job.start(step=first)
        run.log_artifact(b"weights", "last.pt", keep=1)
        if len(job.started) == 1:
            run.log_artifact(b"report", "report-1.txt")
        run.finish(PREEMPTED)
    job.md.prune(job.run)
    assert len(job.md.find("synod.file")) == left
    job.md.prune(job.run, purge_cut_off=True)
    assert sorted(each.name for each in job.md.find("synod.file")) == ["last.pt", "report-1.txt"]


def test_a_detached_attempt_takes_what_was_cut_off_with_its_lineage(job, save):
    job.md.define_type("Data", kind="artifact")
    data = job.md.put_artifact("Data", name="images")
    train(job, save, "pre", range(4), keep=3)
    job.md.put_input(source := job.run, data)
    train(job, save, "cool", range(1, 2))
    detached = job.md.detach_attempt(source, 1)
    assert job.md.detach_attempt(source, 1).id == detached.id
    assert contents(job, run=source) == ["pre 1", "cool 1"]
    job.md.delete(source, cascade=True)
    moved = job.md.model_versions("net")
    assert [(each.version, each.is_cut_off, synod.download(each, **where(job)).read_text()) for each in moved] == [
        ("3", False, "pre 2"),
        ("4", False, "pre 3"),
    ]
    assert {detached.id, data.id} < job.md.lineage(moved[0], direction="up").nodes.keys()


def test_long_names_of_metrics_stay_within_the_width_of_the_table(job, save):
    with job.start() as run:
        save(run, 0, step=0, metrics={f"validation/{name}/mean_average_precision": 0.5 for name in "abcd"})
    printed = command(job, "versions", "net").output
    assert "validation/a/mean_average_precision" in printed
    assert max(map(len, printed.splitlines())) <= 120
