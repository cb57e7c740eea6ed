"""Retention keeps the checkpoints that were logged last, in whatever order the spools of ranks and attempts arrive."""

import itertools
import math
import tempfile
import threading
import time
from pathlib import Path

import pytest

import synod
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.tree import FileTree, Mount
from synod.metadata.assets.file_tree import to_layer
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.model import now_ms
from synod.metadata.model.clocks import read_clock
from synod.metadata.runs.lifecycle import states
from synod.metadata.tracking import recorder
from synod.metadata.tracking.upload import flusher, late_models, logged_files
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from synod.metadata.transfer.exporter import export
from synod.metadata.transfer.importer import import_records
from tests.support.trainings import TIMEOUT_S
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.tracking.artifacts.checkpoint_order_support import next_millisecond
from tests.unit.metadata.tracking.upload.late_models_support import cut_off
from tests.unit.metadata.transfer.backup.restore_support import call

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]

HOUR_MS = 3_600_000


@pytest.fixture
def start(job, tmp_path, monkeypatch):  # noqa: F811
    """Starts an offline process on a node of its own."""

    def on_node(node, **options):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / f"node-{node}"))
        return job.start(offline=True, **options)

    return on_node


@pytest.mark.parametrize(
    ("name", "keep"), [("step-{step}/{rank}.pt", 1), ("step-{step}/{rank}.pt", 2), ("step-{step}-{rank}.pt", 2)]
)
def test_early_shards_of_one_rank_do_not_supersede_the_last_of_another(job, start, tmp_path, name, keep):  # noqa: F811
    ranks = [start(rank, rank=rank, attempt="first") for rank in range(2)]
    for step, rank in itertools.product(range(4), range(2)):
        ranks[rank].log_artifact(b"shard", name.format(step=step, rank=rank), keep=keep, pattern="step-*")
    for run in ranks:
        run.finish()
    assert not job.sync(*(tmp_path / f"node-{rank}" for rank in range(2)))
    files = set(job.md.files(job.run))
    assert {name.format(step=3, rank=rank) for rank in range(2)} <= files
    if "/" in name:
        assert len(files) == 2 * keep
    assert not [each for each in files if each.startswith(("step-0", "step-1"))]


def test_a_rank_whose_clock_is_ahead_does_not_supersede_the_last_model_of_another(job, start, tmp_path, monkeypatch):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    ranks = [start(rank, rank=rank, attempt="first") for rank in range(2)]
    for epoch, rank in enumerate([1, 1, 0, 0]):
        with monkeypatch.context() as host:
            host.setattr(recorder, "now_ms", lambda rank=rank: now_ms() + rank * HOUR_MS)
            ranks[rank].log_model(weights, "net", properties={"epoch": epoch}, keep=1)
    for run in ranks:
        run.finish()
    assert not job.sync(*(tmp_path / f"node-{rank}" for rank in range(2)))
    job.md.prune(job.run, 1, pattern="net")
    assert {each.custom.get("epoch") for each in job.md.versions("net")} - {None} == {1, 3}


def test_a_purged_version_of_a_late_attempt_does_not_count_as_a_later_one(job, start, tmp_path):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    for attempt in range(3):
        run = start(attempt, step=0)
        for epoch in ((0, 1), (2,), ())[attempt]:
            run.log_model(weights, "net", properties={"epoch": epoch})
            run.log_artifact(b"weights", f"epoch-{epoch}.pt")
        run.finish(PREEMPTED)
    for attempt in (2, 0, 1):
        assert not job.sync(tmp_path / f"node-{attempt}")
        job.md.prune(job.run, pattern="net")
    job.md.prune(job.run, pattern="epoch-*")
    assert list(job.md.files(job.run)) == ["epoch-1.pt", "epoch-2.pt"]  # the last of each attempt that started over
    assert job.md.resolve("net").custom["epoch"] == 2


def test_the_order_of_attempts_survives_an_export(job, start, tmp_path):  # noqa: F811
    for attempt in range(2):
        run = start(attempt, step=0)
        run.log_artifact(b"weights", f"epoch-{attempt}.pt", background=True)
        run.finish(PREEMPTED)
    for attempt in (1, 0):
        assert not job.sync(tmp_path / f"node-{attempt}")
    prefix = f"copy-{job.prefix}"

    async def copy(store):
        records = [record async for record in export(synod.AsyncMetadata(store, prefix=job.prefix))]
        await import_records(synod.AsyncMetadata(store, prefix=prefix), records)

    job.store.call(copy)
    imported = synod.Metadata(job.store, prefix=prefix)
    (run,) = imported.find("synod.run")
    imported.prune(run, pattern="epoch-*", purge_cut_off=True)
    assert list(imported.files(run)) == ["epoch-1.pt"]


def log_shard(run, tmp_path, name, file, text, **options):
    (directory := Path(tempfile.mkdtemp(dir=tmp_path))).joinpath(file).write_text(text)
    run.log_artifact(directory, name, **options)


def read_directory(job, name, tmp_path):  # noqa: F811
    """Return the files of a directory of the run, which a download and the console must agree on."""
    top = synod.download(job.run, name, endpoints=job.store.url, prefix=job.prefix)
    files = {file.name: file.read_text() for file in top.iterdir()}
    root = ArtifactRoot(str(tmp_path / "home" / "artifacts"))
    tree = FileTree(root, "", [Mount(to_layer(each), root.path_of(each.uri)) for each in job.md.find("synod.file")])
    stored = {each.name: tree.locate(f"{name}/{each.name}") for each in tree.entries(name)}
    assert files == {file: (tmp_path / "home" / "artifacts" / path).read_text() for file, path in stored.items()}
    return files


@pytest.mark.parametrize("keep", [1, 2])
@pytest.mark.parametrize(("name", "pattern"), [("step-{}", "step-*"), ("last", None)])
def test_the_directories_of_ranks_form_one_checkpoint(job, start, tmp_path, *, name, pattern, keep):  # noqa: F811
    ranks = [start(rank, rank=rank, attempt="first") for rank in range(2)]
    for step, rank in itertools.product(range(3), range(2)):
        log_shard(ranks[rank], tmp_path, name.format(step), f"{rank}.pt", str(step), keep=keep, pattern=pattern)
    for run in ranks:
        run.finish()
    assert not job.sync(*(tmp_path / f"node-{rank}" for rank in range(2)))
    assert len(job.md.find("synod.file")) == 2 * keep
    assert read_directory(job, name.format(2), tmp_path) == {"0.pt": "2", "1.pt": "2"}
    job.md.prune(job.run, pattern=pattern)
    assert read_directory(job, name.format(2), tmp_path) == {"0.pt": "2", "1.pt": "2"}


def test_a_directory_replaces_the_shards_of_an_earlier_attempt(job, tmp_path):  # noqa: F811
    ranks = [job.start(rank=rank, attempt="first") for rank in range(2)]
    for rank, run in enumerate(ranks):
        log_shard(run, tmp_path, "last", f"{rank}.pt", "old")
    for run in reversed(ranks):
        run.finish(PREEMPTED)
    assert read_directory(job, "last", tmp_path) == {"0.pt": "old", "1.pt": "old"}
    with job.start(rank=0, attempt="second") as run:
        log_shard(run, tmp_path, "last", "all.pt", "new")
    assert read_directory(job, "last", tmp_path) == {"all.pt": "new"}
    assert len(job.md.prune(job.run).deleted) == 2


def test_a_directory_and_a_shard_inside_it_form_one_checkpoint(job, tmp_path):  # noqa: F811
    with job.start() as run:
        for step in range(3):
            log_shard(run, tmp_path, f"step-{step}", "0.pt", "", keep=2, pattern="step-*")
            run.log_artifact(b"shard", f"step-{step}/1.pt", keep=2, pattern="step-*")
    assert list(job.md.files(job.run)) == ["step-1", "step-1/1.pt", "step-2", "step-2/1.pt"]


def log_model(run, tmp_path, *labels):
    (weights := tmp_path / "weights").write_bytes(b"weights")
    for label in labels:
        next_millisecond()
        run.log_model(weights, "net", aliases="prod", properties={"label": label})
    run.finish()
    next_millisecond()


@pytest.mark.parametrize("change", ["log", "move", "remove"])
def test_a_late_spool_does_not_undo_a_later_change_of_an_alias(job, start, tmp_path, change):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "first", "second")
    log_model(start(0, key=None), tmp_path, "older", "old")
    if change == "log":
        log_model(job.start(key=None), tmp_path, "new")
    else:
        job.md.alias("net@prod", "net@1" if change == "move" else None)
    before = job.md.aliases()
    alias, *latest = job.sync(tmp_path / "node-0")
    assert job.md.aliases() == before
    assert (last := job.md.resolve("net")).custom["label"] == "old"
    assert f"synod md alias net@prod {last.name} --prefix {job.prefix} " in alias
    assert ["net@latest" in each and "net@3" in each for each in latest] == [True] * (change == "log")


@pytest.mark.parametrize(("key", "is_long"), [(None, False), (17, False), (None, True)])
def test_a_process_moves_no_alias_once_its_run_is_cancelled(job, tmp_path, monkeypatch, caplog, *, key, is_long):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    monkeypatch.setattr(states, "now_ms", lambda: now_ms() + HOUR_MS)  # the clock of the host that cancels
    monkeypatch.setattr(recorder, "is_long_upload", lambda _: is_long)
    run = job.start(key=key)
    run.log_model(weights, "net", aliases="prod")
    job.md.cancel(run.id)
    assert run.log_model(weights, "net", aliases="prod").name == "net@2"
    assert job.md.resolve("net@prod").name == "net@1"
    assert "its run was cancelled, so the alias stays" in caplog.text
    synod.get_run(run.id, endpoints=job.store.url, prefix=job.prefix).log_model(weights, "net", aliases="prod")
    assert job.md.resolve("net@prod").name == "net@3"


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_cancellation_during_an_upload_does_not_stop_its_promotion(job, tmp_path, monkeypatch, is_compacted):  # noqa: F811
    def cancel_and_store(*arguments):
        job.md.cancel(run.id)
        if is_compacted:  # so that nothing says which came first
            job.store.compact(job.md.get(run.id).revision)
        return store_files(*arguments)

    (weights := tmp_path / "weights").write_bytes(b"weights")
    run, store_files = job.start(key=None), recorder.store_files
    monkeypatch.setattr(states, "now_ms", lambda: now_ms() - HOUR_MS)
    monkeypatch.setattr(recorder, "is_long_upload", lambda _: True)
    monkeypatch.setattr(recorder, "store_files", cancel_and_store)
    assert run.log_model(weights, "net", aliases="prod").name == "net@1"
    assert list(job.md.aliases()) == ["net@prod"] * (not is_compacted)


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_an_alias_ends_at_the_model_that_was_logged_last(job, start, tmp_path, order):  # noqa: F811
    for node in range(2):
        log_model(start(node, key=None), tmp_path, f"{node}a", f"{node}b")
    problems = [problem for node in order for problem in job.sync(tmp_path / f"node-{node}")]
    assert job.md.resolve("net@prod").custom["label"] == "1b"
    assert any("synod md alias" in problem for problem in problems) == (order == (1, 0))


def test_spools_that_are_synced_together_and_in_order_need_no_report(job, start, tmp_path):  # noqa: F811
    for node in range(2):
        log_model(start(0, key=None), tmp_path, f"{node}a", f"{node}b")
    runs = spooled_runs([tmp_path / "node-0"])
    for run in runs:
        job.store.call(lambda store, run=run: upload_run(job.md._inner(store).backend, run))
    assert [run.problems for run in runs] == [[], []]


def test_a_clock_that_steps_back_does_not_reorder_the_models_of_a_run(job, start, tmp_path, monkeypatch):  # noqa: F811
    run, ticks = start(0), itertools.count(now_ms(), -1000)
    monkeypatch.setattr(recorder, "now_ms", lambda: next(ticks))
    log_model(run, tmp_path, "first", "last")
    assert not job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@prod").custom["label"] == "last"


def log_in_the_past(monkeypatch, age_ms):
    monkeypatch.setattr(recorder, "now_ms", lambda: now_ms() - age_ms)
    monkeypatch.setattr(recorder, "read_clock", lambda: read_clock().at(now_ms() - age_ms))


def test_a_live_run_does_not_undo_a_change_during_its_outage(job, tmp_path, monkeypatch, caplog):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "new")
    log_in_the_past(monkeypatch, 2 * late_models.LATE_MS)
    log_model(cut_off(job.start(key=None)), tmp_path, "old")
    assert job.md.resolve("net@prod").custom["label"] == "new"
    assert "synod md alias net@prod net@2" in caplog.text


def test_keep_spares_the_late_model_that_an_alias_would_have_protected(job, start, tmp_path):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    with start(0, key=None) as run:
        for aliases in ("prod", "prod", (), ()):
            run.log_model(weights, "net", aliases=aliases, keep=1)
    next_millisecond()
    log_model(job.start(key=None), tmp_path, "new")
    kept = job.sync(tmp_path / "node-0")[0].rpartition("synod md alias net@prod ")[2].split()[0]
    assert [each.name for each in job.md.versions("net") if each.state == "PUBLISHED"][1:-1] == [kept]


@pytest.mark.parametrize("change", ["rename", "alias"])
def test_a_late_spool_leaves_an_alias_at_a_model_that_was_logged_under_another_name(job, start, tmp_path, change):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    with job.start(key=None) as run:
        run.log_model(weights, "candidate", aliases="prod", properties={"label": "chosen"})
    log_model(start(0, key=None), tmp_path, "late")
    if change == "rename":
        call(job.md, lambda inner: MlflowStore(inner, str(tmp_path)).registry.models.rename("candidate", "net"))
    else:
        job.md.alias("net@prod", "candidate@1")
    problems = job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@prod").custom["label"] == "chosen"
    assert "synod md alias net@prod" in problems[0]


def test_a_spool_without_times_does_not_keep_an_alias_from_a_newer_spool(job, start, tmp_path, monkeypatch):  # noqa: F811
    with monkeypatch.context() as released:
        released.setattr(recorder.Recorder, "_with_time", lambda _, record: record)
        log_model(start(0, key=None), tmp_path, "old")
    log_model(start(0, key=None), tmp_path, "new")
    job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@prod").custom["label"] == "new"


@pytest.mark.parametrize("change", ["rename", "delete"])
@pytest.mark.parametrize("is_late", [False, True])
def test_a_late_spool_does_not_serve_under_the_name_of_a_model_that_has_gone(job, start, tmp_path, change, is_late):  # noqa: F811
    def remove_name(inner):
        models = MlflowStore(inner, str(tmp_path)).registry.models
        return models.rename("net", "other") if change == "rename" else models.delete("net")

    log_model(job.start(key=None), tmp_path, "first")
    if is_late:
        log_model(start(0, key=None), tmp_path, "spooled")
    call(job.md, remove_name)
    if not is_late:
        log_model(start(0, key=None), tmp_path, "spooled")
    problems = job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@1").custom["label"] == "spooled"
    assert ("net@prod" in job.md.aliases()) == (not is_late)
    assert [("deleted or renamed" in each, "md alias net@prod net@1" in each) for each in problems] == (
        [(True, True), (True, False)] if is_late else []
    )


def test_the_second_model_of_a_late_spool_leaves_an_alias_that_is_older_than_its_asset(job, start, tmp_path):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    with job.start(key=None) as run:
        run.log_model(weights, "candidate", properties={"label": "chosen"})
    log_model(start(0, key=None), tmp_path, "first", "second")
    job.md.alias("net@prod", "candidate@1")
    (problem,) = job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@prod").custom["label"] == "chosen"
    assert "synod md alias net@prod net@2 " in problem


def test_a_model_that_was_logged_after_a_deletion_is_not_reported_as_logged_before(job, start, tmp_path):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "first")
    (run := start(0, key=None)).log_model(tmp_path / "weights", "net", aliases="prod")
    next_millisecond()
    call(job.md, lambda inner: MlflowStore(inner, str(tmp_path)).registry.models.delete("net"))
    log_model(run, tmp_path, "after")
    assert not job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@prod").custom["label"] == "after"


def test_keep_spares_the_late_model_of_a_live_run_that_was_uploaded_in_the_background(job, tmp_path, monkeypatch):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "new")
    log_in_the_past(monkeypatch, HOUR_MS)
    with cut_off(job.start(key=None)) as run:
        run.log_model(tmp_path / "weights", "net", aliases="prod", keep=1, background=True)
        run.flush()
        run.log_model(tmp_path / "weights", "net", keep=1)
    assert job.md.resolve("net@prod").name == "net@1"
    assert [each.state for each in job.md.versions("net")] == ["PUBLISHED"] * 3


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
def test_the_attempts_of_a_job_give_the_same_aliases_in_any_order(job, start, tmp_path, order):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    for attempt, aliases in enumerate((("first", "best"), ("best",), ())):
        run = start(attempt, step=attempt)
        run.log_model(weights, "net", aliases=aliases, step=attempt, keep=1)
        run.finish(PREEMPTED)
        next_millisecond()
    for attempt in order:
        job.sync(tmp_path / f"node-{attempt}")
    assert {alias: job.md.resolve(alias).step for alias in job.md.aliases()} == {"net@first": 0, "net@best": 1}


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_the_boot_clock_decides_between_equal_times(job, start, tmp_path, monkeypatch, order):  # noqa: F811
    monkeypatch.setattr(recorder, "now_ms", lambda: 1000)
    runs = [start(node, key=None) for node in range(2)]
    for run in runs:
        log_model(run, tmp_path, run.ref)
    for node in order:
        job.sync(tmp_path / f"node-{node}")
    assert job.md.resolve("net@prod").custom["label"] == runs[-1].ref


def test_setting_an_alias_to_its_own_target_counts_as_a_change(job, start, tmp_path):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "confirmed")
    log_model(start(0, key=None), tmp_path, "late")
    job.md.alias("net@prod", "net@1")
    job.sync(tmp_path / "node-0")
    assert job.md.resolve("net@prod").custom["label"] == "confirmed"


@pytest.mark.parametrize("change", ["none", "withdraw", "delete"])
def test_a_copy_of_a_store_treats_a_late_spool_as_the_original_would(job, start, tmp_path, change):  # noqa: F811
    prefix = f"copy-{job.prefix}"
    log_model(job.start(key=None, prefix=prefix), tmp_path, "first")
    log_model(start(0, key=None), tmp_path, "late")
    original = synod.Metadata(job.store, prefix=prefix)
    if change == "withdraw":
        original.alias("net@prod", None)
    elif change == "delete":
        call(original, lambda inner: MlflowStore(inner, str(tmp_path)).registry.models.delete("net"))
    original.backup(tmp_path / "backup")
    job.md.restore(tmp_path / "backup")
    job.sync(tmp_path / "node-0")
    assert [job.md.resolve(alias).custom["label"] for alias in job.md.aliases()] == ["late"] * (change == "none")


def test_a_slow_clock_changes_nothing_that_is_logged_while_connected(job, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(late_models, "LATE_MS", -1)  # as if each upload took long
    for hours, label in enumerate(("old", "new")):
        with monkeypatch.context() as host:
            host.setattr(time, "time_ns", lambda hours=hours, real=time.time_ns: real() - hours * 3600 * 10**9)
            run = job.start(reopen=True)
            run.log_artifact(label.encode(), "out/last.pt")
            run.log_artifact(b"weights", f"epoch-{label}", keep=1, pattern="epoch-*")
            log_model(run, tmp_path, label)
    assert job.md.resolve("net@prod").custom["label"] == "new"
    assert read_directory(job, "out", tmp_path) == {"last.pt": "new"}
    assert list(job.md.files(job.run)) == ["epoch-new", "out/last.pt"]


def test_a_slow_rank_does_not_supersede_the_shards_of_a_fast_one(job):  # noqa: F811
    for rank in range(2):
        run = job.start(rank=rank, attempt="first")
        for step in range(3):
            run.log_artifact(b"shard", f"step-{step}/{rank}.pt", keep=1, pattern="step-*")
    assert list(job.md.files(job.run)) == ["step-2/0.pt", "step-2/1.pt"]


@pytest.fixture
def slow_upload(tmp_path, monkeypatch):
    """Logs a model in the background under a skewed clock. Returns a function that lets its long upload finish."""
    gates, store_files = {}, logged_files.store_files

    def store_when_released(record, *args, **options):
        if gate := gates.get(record.properties["label"]):
            assert gate.wait(TIMEOUT_S)
        return store_files(record, *args, **options)

    def begin(run, label, hours):
        gates[label] = threading.Event()
        with monkeypatch.context() as host:
            host.setattr(recorder, "now_ms", lambda: now_ms() + hours * 3_600_000)
            run.log_model(tmp_path / "weights", "net", aliases="prod", properties={"label": label}, background=True)

        def finish():
            with monkeypatch.context() as later:
                later.setattr(late_models, "LATE_MS", -math.inf)
                gates[label].set()
                run.flush()

        return finish

    monkeypatch.setattr(logged_files, "store_files", store_when_released)
    monkeypatch.setattr(flusher, "REVISION_TIMEOUT_S", TIMEOUT_S)
    yield begin
    for gate in gates.values():
        gate.set()


@pytest.mark.parametrize("rank", [0, 1])
@pytest.mark.parametrize(("moment", "hours", "expected"), [("before", -1, "slow"), ("during", 1, "first")])
def test_no_clock_orders_a_long_upload_and_a_rollback(job, slow_upload, tmp_path, *, rank, moment, hours, expected):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "first", "second")
    ranks = [job.start(rank=each, attempt="first") for each in range(rank + 1)]
    if moment == "before":
        job.md.alias("net@prod", "net@1")
    finish = slow_upload(ranks[rank], "slow", hours)
    if moment == "during":
        job.md.alias("net@prod", "net@1")
    finish()
    assert job.md.resolve("net@prod").custom["label"] == expected


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_of_two_long_uploads_the_one_that_was_logged_last_gets_the_alias(job, slow_upload, tmp_path, order):  # noqa: F811
    log_model(job.start(key=None), tmp_path, "first")
    uploads = [slow_upload(job.start(key=None), label, hours) for label, hours in (("early", 1), ("last", -1))]
    for index in order:
        uploads[index]()
    assert job.md.resolve("net@prod").custom["label"] == "last"


def test_an_older_spool_that_is_synced_during_a_long_upload_does_not_keep_the_alias(job, start, slow_upload, tmp_path):  # noqa: F811
    run = job.start(key=None)
    log_model(start(0, key=None), tmp_path, "old")
    finish = slow_upload(run, "slow", 0)
    job.sync(tmp_path / "node-0")
    finish()
    assert job.md.resolve("net@prod").custom["label"] == "slow"


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("by_mark", [False, True])
@pytest.mark.parametrize(("losses", "best_step"), [((1, 2, 3, 4), 0), ((2, 3, 1, 4), 2)])
def test_the_best_checkpoint_is_a_version_in_any_order(job, start, tmp_path, *, order, by_mark, losses, best_step):  # noqa: F811
    (weights := tmp_path / "weights").write_bytes(b"weights")
    for attempt in range(2):
        run = start(attempt, step=2 * attempt)
        for step in (2 * attempt, 2 * attempt + 1):
            spare = {"best": losses[step] == min(losses[: step + 1])} if by_mark else {"keep_best": {"loss": "min"}}
            run.log_model(weights, "net", step=step, metrics={"loss": losses[step]}, keep=1, **spare)
        run.finish(PREEMPTED)
    for attempt in order:
        job.sync(tmp_path / f"node-{attempt}")
    steps = [version.step for version in job.md.model_versions(run=job.run)]
    assert (steps[0], steps[-1]) == (best_step, 3)  # a late attempt purges nothing, so a former best may lie between
    assert 1 not in steps
