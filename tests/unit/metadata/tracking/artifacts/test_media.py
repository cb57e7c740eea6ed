"""`Run.log` with images, figures, tables and histograms: their files, and their way through the spool."""

import json
import math
import pickle

import numpy as np
import pandas as pd
import PIL.Image
import pytest

import synod
from replica.client.errors import Unavailable
from synod.metadata.assets.media_names import MediaName, parse_media_name
from synod.metadata.runs.attempts import media
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.artifacts.media import MediaEncoder
from synod.metadata.tracking.upload.recovery import spooled_runs
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store
from tests.unit.metadata.tracking.artifacts.file_uploads_support import md, storage, sync
from tests.unit.metadata.tracking.artifacts.media_support import decode, log_shade, logged, shades

pytestmark = pytest.mark.heavy

__all__ = ["job", "local_store", "md", "storage"]

PIXELS = np.arange(0, 240, 8, dtype="uint8").reshape(2, 5, 3)


def encode(value):
    warnings = []
    return [file.content for file in MediaEncoder("key", 0, 0, warnings.append).encode(value)], warnings


def test_one_call_takes_every_kind_of_value(md, caplog):
    import plotly.graph_objects as go
    from matplotlib.figure import Figure

    with md.execution("Train") as run:
        run.log({"loss": 0.5, "val": {"acc": np.array([0.25]), "image": PIXELS}, "weights": np.arange(4.0)}, step=3)
        run.log({"axes": Figure(figsize=(1, 1)).subplots(), "roc": go.Figure({"data": [{"y": [1, 2]}], "layout": {}})})
        run.log({"errors/top": pd.DataFrame({"label": ["a", None], "p": [0.5, math.nan]})})
    files = {key: (step, content) for key, step, content in logged(md, run.id)}
    assert {key: step for key, (step, _) in files.items()} == {
        "val.image": 3, "weights": 3, "axes": 4, "roc": 4, "errors/top": 5
    }  # fmt: skip
    assert (decode(files["val.image"][1]) == PIXELS).all()
    assert json.loads(files["roc"][1])["data"][0]["y"] == [1, 2]
    assert json.loads(files["errors/top"][1]) == {"columns": ["label", "p"], "data": [["a", 0.5], [None, None]]}
    assert (md.metric_names(run.id), caplog.messages, spooled_runs()) == (["loss", "val.acc"], [], [])
    tags = md.tags(run.id)
    assert (tags[media.IMAGES_TAG], len(media.listed_tables(tags[media.TABLES_TAG]))) == ("True", 1)


def test_the_form_with_the_step_first_still_takes_only_numbers(md):
    with md.execution("Train") as run:
        for call in (lambda: run.log(0, {"a": PIXELS}), lambda: run.log(step=0, values={"a": PIXELS})):
            with pytest.raises(synod.InvalidValue):
                call()
        with pytest.raises(TypeError, match="commit"):
            run.log({"a": 1}, commit=False)
        run.log(1, values={"a": 1})
        run.log(step=np.int64(2), values={"a": 2})
        run.log({"a": 3})
    assert [(point.step, point.value) for point in md.metric(run.id, "a")] == [(1, 1), (2, 2), (3, 3)]


class Hostile:
    def __array__(self, *_, **__):
        raise RuntimeError("the device is gone")


@pytest.mark.parametrize(
    "value",
    [
        *("text", None, Hostile(), np.zeros((0, 3)), np.zeros((5, 5, 5)), np.zeros((300, 1, 2, 2)), ["a", "b"]),
        *(np.ones((2, 2), complex), synod.Image("missing.png"), synod.Image(b"<svg/>"), synod.Table([[1], [1, 2]])),
        *(synod.Histogram(), synod.Histogram([1], bins=0), synod.Histogram(counts=[1], edges=[2, 1])),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_that_cannot_be_stored_is_skipped_with_one_warning(md, caplog, value):
    with md.execution("Train") as run:
        for _ in range(2):
            run.log({"bad": value, "loss": 1.0})
    assert (len(caplog.messages), md.metric_names(run.id), md.files(run.id)) == (1, ["loss"], {})


@pytest.mark.parametrize(
    ("row", "expected", "warns"),
    [
        ([0.0, 0.2, 1.0000001], [0, 51, 255], False),
        ([-1e-7, 0.2, 1.0], [0, 51, 255], False),
        ([math.nan, 0.2, math.inf], [0, 51, 255], True),
        ([math.nan] * 3, [0, 0, 0], True),
        ([-1.0, -0.6, 1.0], [0, 51, 255], True),
        ([-1e308, 0, 1e308], [0, 128, 255], True),
        ([7.0, 7.0, 7.0], [255, 255, 255], True),
        ([0, 51, 255], [0, 51, 255], False),
        ([0, 200, 1000], [0, 51, 255], True),
        ([False, True, True], [0, 255, 255], False),
    ],
)
def test_pixels_are_converted_for_both_calls(md, caplog, row, expected, warns):
    with md.execution("Train") as run:
        files = [run.log_artifact(np.array([row]), f"{step}.png") for step in range(2)]
    assert decode(fetch_files(files[0], None, None).read_bytes()).tolist() == [expected]
    assert len(caplog.messages) == warns
    assert decode(encode(np.array([row]))[0][0]).tolist() == [expected]


def test_images_come_in_every_layout():
    pillow = PIL.Image.fromarray(PIXELS)
    tall = np.tile(PIXELS, (3, 1, 1))
    assert (decode(encode(tall.transpose(2, 0, 1))[0][0]) == tall).all()
    for value in (pillow, pillow.convert("CMYK"), PIXELS[None], synod.Image(PIXELS.tolist()), PIXELS / 255):
        assert (decode(encode(value)[0][0]) == PIXELS).all()
    assert [decode(each).shape for each in encode([PIXELS, tall])[0]] == [(2, 5, 3), (6, 5, 3)]
    assert decode(encode(PIL.Image.new("F", (1, 1), 0.2))[0][0]) == 51


@pytest.mark.parametrize("values", [[], [3, 3], [1.0, math.nan, 2.0], [-1e308, 1e308], [1.0, 1.0 + 2e-16], [1e20] * 2])
def test_a_histogram_counts_every_value(values):
    found = json.loads(encode(synod.Histogram(values))[0][0])
    assert sum(found["counts"]) + found["non_finite"] == len(values)
    assert (len(found["edges"]), sorted(found["edges"])) == (len(found["counts"]) + 1, found["edges"])


def test_tables_keep_their_labels_times_and_images():
    frame = pd.DataFrame({"at": pd.to_datetime(["2020-01-02", None]), "n": pd.array([1, None])}, index=["a", "b"])
    assert json.loads(encode(frame)[0][0])["data"] == [["a", "2020-01-02T00:00:00", 1], ["b", None, None]]
    image, table = MediaEncoder("t", 0, 0, print).encode(synod.Table([{"x": synod.Image(PIXELS), "y": np.float32(2)}]))
    cell = {"type": "image", "filepath": image.path, "compressed_filepath": image.path}
    assert json.loads(table.content) == {"columns": ["x", "y"], "data": [[cell, 2]]}


@pytest.mark.parametrize("key", ["a/b c", "a+step+1", "~#%=2B", "../..", "größe 🙂", "a\\b\n"])
def test_every_key_survives_in_a_name(key):
    name = MediaName("images", key, -1, 2, "abc", "png")
    assert (parse_media_name(name.path), name.path.count("/")) == (name, 1)


def test_a_resume_discards_media_from_its_step_on(job, monkeypatch):
    first = log_shade(job.start(step=0), 1, range(9))
    first.log({"table": synod.Table({"x": [synod.Image(PIXELS)]})}, step=5)
    first.log_artifact(b"kept", "notes.txt")
    first.finish(PREEMPTED)
    with monkeypatch.context() as patch:
        patch.setattr(media, "map_concurrently", None)  # the next resume has to finish this one
        with pytest.raises(TypeError), job.md.resume(first.id, step=2):
            pass
    log_shade(job.start(), 2, [None]).finish()
    assert shades(job.md, job.run) == [(0, 1), (1, 1), (2, 2)]
    assert (len(job.md.files(job.run)), media.TABLES_TAG in job.md.tags(job.run)) == (4, False)


def test_media_that_another_run_has_used_survive_a_resume(job):
    log_shade(job.start(step=0), 1, [0]).finish(PREEMPTED)
    run = job.run
    with job.start(key=None) as other:
        other.log_input(*job.md.files(run).values())
    job.start(step=0).finish()
    assert shades(job.md, run) == [(0, 1)]


def test_a_spool_that_comes_late_adds_only_the_steps_that_were_not_repeated(job, tmp_path, monkeypatch, home):
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_SPOOL", str(tmp_path / "late"))
        log_shade(job.start(step=0, offline=True), 1, range(4)).finish(PREEMPTED)
    assert {json.loads(path.read_text())["format"] for path in tmp_path.glob("late/*/files-*/header.json")} == {3}
    log_shade(job.start(step=2), 2, [2]).finish()
    assert job.sync(tmp_path / "late") == []
    assert shades(job.md, job.run) == [(0, 1), (1, 1), (2, 2)]
    assert len(job.md.attempts(job.run)[0].media) == 2
    job.md.gc(grace_s=0)
    assert len(list(home.glob("artifacts/**/*.png"))) == 3


def test_default_steps_of_an_offline_attempt_follow_the_stored_ones(job):
    log_shade(job.start(), 1, [None] * 2).finish(PREEMPTED)
    log_shade(job.start(offline=True), 2, [None]).finish()
    assert job.sync() == []
    assert shades(job.md, job.run) == [(0, 1), (1, 1), (2, 2)]


def test_a_worker_logs_media(job):
    with job.start() as run:
        log_shade(pickle.loads(pickle.dumps(run)), 1, [4])._started._role.worker().release()
    assert shades(job.md, job.run) == [(4, 1)]


def test_the_training_does_not_wait_for_the_storage_and_no_bytes_reach_the_store(md, storage):
    noise = np.random.default_rng(0).integers(0, 256, (300, 300, 3), "uint8")
    storage.open.clear()
    with md.execution("Train") as run:
        for _ in range(3):
            run.log({"noise": noise})
        storage.open.set()
    assert [step for _, step, _ in logged(md, run.id)] == [0, 1, 2]
    assert sum(len(item.value) for item in md.store.range(prefix="md/")) < noise.size / 10


def test_an_outage_of_the_storage_costs_one_attempt_and_one_warning(md, storage, caplog, monkeypatch):
    storage.down = True
    with md.execution("Train") as run:
        with pytest.raises(Unavailable):
            log_shade(run, 1, [0]).flush()
        queue = run._started.recorder().files
        with monkeypatch.context() as patch:
            patch.setattr(queue._changed, "notify_all", lambda: pytest.fail("the queue is scanned for each image"))
            log_shade(run, 1, range(1, 5))
        storage.down = False
    assert (len(caplog.messages), len(shades(md, run.id))) == (1, 5)


def test_a_copy_that_a_power_failure_has_damaged_is_reported(md, home):
    log_shade(synod.start_run(offline=True), 1, [0, 1]).finish()
    next(home.glob("spool/*/*/copies/*/content")).write_bytes(b"")
    spooled = sync(md)
    assert ("is damaged" in spooled.problems[0], len(shades(md, spooled.id))) == (True, 1)


def test_the_oldest_tables_leave_a_full_tag(md, monkeypatch):
    monkeypatch.setattr(media, "TAG_BYTES_MAX", 320)
    with md.execution("Train") as run:
        run.set_tags({media.TABLES_TAG: '[{"path": "own.json", "type": "table"}]'})
        for _ in range(4):
            run.log({"t": synod.Table({"x": [1]})})
    own, *others = media.listed_tables(md.tags(run.id)[media.TABLES_TAG])
    assert (own, [parse_media_name(path).step for path in others]) == ("own.json", [2, 3])
