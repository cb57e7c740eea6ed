"""Every loop of `tests.support.loop_shapes` ranks its best version first or warns, and never loses it."""

import json
import random
import shutil
import subprocess
import sys

import pytest

from synod.metadata.runs.scores.later_values import MOVED_MAX
from synod.metadata.tracking.artifacts.files import StorageUnreachable
from tests.support import loop_shapes
from tests.support.generated_loops import LOOPS
from tests.support.loop_shapes import (
    AHEAD,
    KILL,
    LOSSES,
    NO_STEP,
    RETENTION,
    SHAPES,
    SPARSE_WITH_RATE,
    Call,
    best_epoch,
    epochs,
    loop,
    outcome,
    play,
    requeued,
    without,
)
from tests.support.releases import PREVIOUS, environment_of, released_sources
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.runs.scores.best_checkpoint_support import BEST, command, contents, save  # noqa: F401 - a fixture

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("local_store")

QUICK = {"saves one step ahead", "trials at one step", "requeued by epoch, saves by batch"}
DOUBT = "may be off by one version"


@pytest.mark.parametrize("offline", [False, pytest.param(True, marks=pytest.mark.heavy)], ids=["online", "spool"])
@pytest.mark.parametrize(
    "name", [each if each in QUICK else pytest.param(each, marks=pytest.mark.heavy) for each in SHAPES]
)
def test_the_best_version_is_first_and_survives(job, tmp_path, caplog, name, offline):
    shape = SHAPES[name]
    found = outcome(job.store, shape, tmp_path / "weights", offline=offline)
    assert found == {"ranks": not shape.twin, "prunes": True, "keeps": True}
    assert (DOUBT in caplog.text) == shape.warns


def test_a_loop_is_ranked_wrongly_only_for_the_sake_of_one_with_the_same_calls():
    for shape in (each for each in SHAPES.values() if each.twin not in {"", NO_STEP}):
        twin = SHAPES[shape.twin]
        assert (shape.warns, twin.warns, twin.twin) == (True, True, "")
        assert [call[:2] for call in shape.calls] == [call[:2] for call in twin.calls]


@pytest.mark.slow
@pytest.mark.parametrize("name", SHAPES)
def test_the_best_version_so_far_survives_a_kill_at_each_point(job, tmp_path, name):
    shape = SHAPES[name]
    for end in range(len(shape.calls)):
        calls, is_pruned_later = shape.calls[:end] + KILL, end % 3 == 0
        if sum(call.action in {"save", "given"} for call in calls) < 2 or (best := best_epoch(calls)) is None:
            continue
        retention = RETENTION | {"keep": shape.keep}
        md = play(job.store, calls, tmp_path / "weights", offline=end % 2 == 1, **{} if is_pruned_later else retention)
        md.prune(md.find("synod.run").items[0], pattern="net", **retention)
        assert best in epochs(md), calls


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_a_generated_loop_keeps_its_best_version_and_ranks_it_first_or_warns(job, tmp_path, caplog, seed):
    rng = random.Random(seed)
    for choices in rng.sample(LOOPS, 25):
        calls = choices.calls(rng)
        if stops_early := rng.random() < 0.6:
            calls = calls[: rng.randrange(len(calls))] + rng.choice([[], KILL])
        if (best := best_epoch(calls)) is None:
            continue
        md = play(job.store, calls, tmp_path / "weights", offline=rng.random() < 0.5, **rng.choice([{}, RETENTION]))
        caplog.clear()
        # "Save 1, save 2, validate 1" names the older version, and is ranked as a validation that lags.
        if not stops_early and choices.pair != ("save e+1", "val e"):
            assert epochs(md, "metrics.val")[0] == best or DOUBT in caplog.text, calls
        md.prune(md.find("synod.run").items[0], pattern="net", **RETENTION)
        assert best in epochs(md), calls


@pytest.mark.heavy
@pytest.mark.parametrize("offline", [False, True])
@pytest.mark.parametrize(
    "calls",
    [
        without(AHEAD[:5], "val", [1]),
        SPARSE_WITH_RATE[:9],
        without(loop("train e, save e, val e", range(1, 4)), "save", [2])[:-1],
    ],
    ids=["killed before a save", "with the next learning rate", "killed before a validation"],
)
def test_a_value_of_weights_that_were_never_saved_displaces_no_version(job, tmp_path, calls, offline):
    md = play(job.store, calls + KILL, tmp_path / "weights", offline=offline)
    md.prune(md.find("synod.run").items[0], pattern="net", **RETENTION)
    assert best_epoch(calls) in epochs(md)


@pytest.mark.heavy
@pytest.mark.parametrize("offline", [False, True])
def test_the_chosen_reading_is_stored_and_copied_and_a_score_replaces_both(job, tmp_path, caplog, offline):
    md = play(job.store, AHEAD, tmp_path / "weights", offline=offline)
    md.backup(tmp_path / "backup")
    job.md.restore(tmp_path / "backup")
    for each in (md, job.md):
        assert tuple(each.resolve(f"net@{number}").metrics["val"] for number in range(1, 7)) == LOSSES
    job.md.prune(job.run, pattern="net", **RETENTION)
    assert epochs(job.md) == [1, 2, 5]
    for version in job.md.model_versions("net"):
        job.md.log_metrics(version, {"val": [(0, version.metrics["val"])]})
    job.md.prune(job.run, pattern="net", **RETENTION)
    assert (epochs(job.md, "metrics.val"), DOUBT in caplog.text) == ([2, 5], False)


@pytest.mark.heavy
def test_an_outage_of_the_storage_drops_the_best_of_neither_reading(job, save, monkeypatch):
    def fail(*_, **__):
        raise StorageUnreachable("down")

    with job.start() as run, monkeypatch.context() as outage:
        outage.setattr("synod.metadata.tracking.artifacts.files._upload", fail)
        for trial, loss in enumerate((0.9, float("nan"), 0.2, 0.5, 0.6)):
            run.log({"val": loss}, step=0)
            save(run, trial, **BEST, background=True)
            run._started._recorder.files.wait()
    assert contents(job, order_by="metrics.val") == [2, 4, 1]


@pytest.mark.heavy
@pytest.mark.parametrize("body", ["val e, save 100*e+100", "given 100*e+100, val e"])
@pytest.mark.parametrize(("step", "cut_off"), [(4, []), (400, []), (300, [3]), (100, [1, 2, 3])])
def test_a_resume_cuts_off_in_its_own_unit_also_in_a_copy(job, tmp_path, body, step, cut_off):
    md = play(job.store, requeued(body, step=step, first=6), tmp_path / "weights")
    md.backup(tmp_path / "backup")
    job.md.restore(tmp_path / "backup")
    for store in (md, job.md):
        assert [each.custom["epoch"] for each in store.model_versions("net") if each.is_cut_off] == cut_off


@pytest.mark.parametrize(
    ("first", "offline"), [(100, False), (0, False), pytest.param(0, True, marks=pytest.mark.heavy)]
)
def test_a_rollback_between_two_rare_points_cuts_off_the_later_versions(job, tmp_path, first, offline):
    calls = [Call("train", first), *(Call("save", first + step) for step in (20, 40, 60)), Call("train", first + 100)]
    md = play(job.store, [*calls, Call("resume", first + 20)], tmp_path / "weights", offline=offline)
    assert [each.step - first for each in md.model_versions("net") if each.is_cut_off] == [40, 60]


@pytest.mark.heavy
def test_prune_knows_what_is_cut_off_before_the_notes_have_reached_their_versions(job, tmp_path):
    calls = [Call("train", 0), *(Call("save", step) for step in range(2, 4 + MOVED_MAX)), Call("train", 100)]
    md = play(job.store, [*calls, Call("resume", 2)], tmp_path / "weights")
    md.prune(md.find("synod.run").items[0], 99, pattern="net", purge_cut_off=True)
    assert [each.step for each in md.model_versions("net")] == [2]


@pytest.mark.heavy
@pytest.mark.parametrize("offline", [False, True])
def test_the_save_that_shows_a_second_reading_spares_it(job, tmp_path, offline):
    calls = [Call("given", 1, 3), *loop("val 2, lr 3, save 3", [2]), *loop("val 3, lr 4, save 4", [4]), *KILL]
    assert 2 in epochs(play(job.store, calls, tmp_path / "weights", offline=offline, **RETENTION))


@pytest.mark.heavy
@pytest.mark.parametrize("offline", [False, True])
def test_the_version_after_a_first_rare_validation_survives_a_requeue(job, tmp_path, offline):
    calls = without(requeued("val e, lr e+1, save e+1", 3, 3, 3), "val", (0, 1, 3, 5))[2:]
    assert 2 in epochs(play(job.store, calls + KILL, tmp_path / "weights", offline=offline, **RETENTION))


@pytest.mark.heavy
def test_a_value_between_two_saves_spares_both_versions_until_both_have_a_score(job, tmp_path):
    md = play(job.store, SHAPES["saves first, at default steps"].calls, tmp_path / "weights")
    for scored, left in (({3}, {2, 3}), (range(6), {2})):
        for version in md.model_versions("net"):
            if (epoch := version.custom["epoch"]) in scored:
                md.log_metrics(version, {"val": [(0, LOSSES[epoch])]})
        md.prune(md.find("synod.run").items[0], pattern="net", **RETENTION)
        assert set(epochs(md)) & {2, 3} == left


@pytest.mark.heavy
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("step", [2, 200])
def test_a_rollback_cuts_off_the_same_versions_in_any_order_of_syncs(job, save, step, is_late):
    run = job.start(step=0, offline=is_late)
    for epoch in range(4):
        run.log({"val": epoch}, step=epoch)
        save(run, epoch, step=100 * epoch + 100)
    run.finish(PREEMPTED)
    job.start(step=step).finish()
    assert not job.sync()
    assert [each.is_cut_off for each in job.md.model_versions("net")] == [False, False, True, True]


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_every_loop_has_the_last_releases_order_and_keeps_at_least_its_versions(job, tmp_path):
    sources = released_sources(tmp_path / "release", PREVIOUS)
    line = [sys.executable, shutil.copy(loop_shapes.__file__, sources), "numbers.json", "--numbers"]
    subprocess.run(line, cwd=tmp_path, env=environment_of(sources) | {"SYNOD_ENDPOINTS": job.store.url}, check=True)
    released = json.loads((tmp_path / "numbers.json").read_bytes())
    for name, shape in SHAPES.items():
        before, now = released[name], loop_shapes.orders_and_kept(job.store, shape, tmp_path / "weights")
        assert now[0] == before[0], name
        assert all(set(old) <= set(new) for old, new in zip(before, now, strict=True)), name
        assert now == before or any(call.action == "save" for call in shape.calls), name


@pytest.mark.heavy
@pytest.mark.parametrize("saves_first", [False, True])
@pytest.mark.parametrize("way", ["online", "spool", "outage", "prune"])
def test_validating_every_third_epoch_and_saving_every_second_keeps_the_best_validated(
    job, save, monkeypatch, way, saves_first
):
    def fail(*_, **__):
        raise StorageUnreachable("down")

    losses = {3: 0.1, 6: 0.4, 9: 0.2, 12: 0.5, 15: 0.3}  # the best weights were never saved
    with job.start(step=0, offline=way == "spool") as run, monkeypatch.context() as outage:
        if way == "outage":
            outage.setattr("synod.metadata.tracking.artifacts.files._upload", fail)
        for epoch in range(1, 17):
            run.log({"train": epoch}, step=epoch)
            for action in ("save", "val") if saves_first else ("val", "save"):
                if action == "val" and epoch in losses:
                    run.log({"val": losses[epoch]}, step=epoch)
                elif action == "save" and epoch % 2 == 0:
                    save(run, epoch, step=epoch, background=way == "outage", **{} if way == "prune" else BEST)
                    run._started._recorder.files.wait()
    assert not job.sync()
    job.md.prune(job.run, pattern="net", **BEST)
    origins = {each.step: each.metric_origins.get("val") for each in job.md.model_versions("net")}
    assert (origins.get(4), origins.get(6), origins.get(12)) == ("inferred", "logged", None)
    assert "~0.1" in command(job, "versions", "net").stdout
