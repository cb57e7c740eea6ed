"""`synod md import tensorboard`, compared with what TensorBoard's own reader finds in real event files."""

import json
import os
import random
import shutil
import subprocess
import sysconfig
from pathlib import Path

import pytest
from click.testing import CliRunner

import synod
from synod.cli.md.import_export import import_command
from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.maintenance.check import check
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.transfer.tensorboard.job import import_tensorboard
from tests.model.copies.world import interrupted
from tests.support.peers import PEERS_DIRECTORY

pytestmark = [pytest.mark.peers, pytest.mark.timeout(900)]

ROOT = Path(__file__).parents[4]


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    pytest.importorskip("tensorboard", reason="needs the extra tensorboard")
    if not (python := PEERS_DIRECTORY / "pytorch/bin/python").exists():
        pytest.skip("needs PyTorch: run `make peers PEERS_ARGS=pytorch`")
    directory = tmp_path_factory.mktemp("written")
    environment = os.environ | {"PYTHONPATH": str(ROOT), "SYNOD_HOME": str(directory / "home")}
    program = Path(__file__).parent / "write_events.py"
    # The peer's own packages come first, and this environment supplies Synod's dependencies.
    start = f"import runpy, site; site.addsitedir({sysconfig.get_path('purelib')!r}); runpy.run_path({str(program)!r})"
    subprocess.run([python, "-c", start, directory / "logs"], env=environment, check=True)
    for file in directory.glob("logs/*/torn/*"):
        os.truncate(file, file.stat().st_size - 7)
    return directory / "logs"


@pytest.fixture
def logs(written, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    return shutil.copytree(written, tmp_path / "logs")


@pytest.fixture
def md():
    with synod.connect("memory:", timeout_s=120.0) as store:
        yield synod.Metadata(store)
        assert not store.call(check).faults


def run_import(md, directory, **options):
    return md.store.call(lambda store: import_tensorboard(synod.AsyncMetadata(store), directory, **options))


def read_with_tensorboard(directory):
    from tensorboard.backend.event_processing import event_accumulator as reader

    events = reader.EventAccumulator(str(directory), reader.STORE_EVERYTHING_SIZE_GUIDANCE).Reload()
    tags, found = events.Tags(), []
    for tag in tags["scalars"]:
        found += [(tag, each.step, round(each.wall_time * 1000), repr(each.value)) for each in events.Scalars(tag)]
    for tag in tags["images"]:
        images = events.Images(tag)
        found += [(tag, each.step, round(each.wall_time * 1000), each.encoded_image_string) for each in images]
    for tag in tags["histograms"]:
        for time, step, value in ((each.wall_time, each.step, each.histogram_value) for each in events.Histograms(tag)):
            found.append((tag, step, round(time * 1000), summarize(value.min, value.max, value.bucket)))
    return sorted(found)


def summarize(low, high, counts):
    return f"{low:.4f} to {high:.4f}: {[count for count in counts if count]}"


def read_from_store(md, run):
    found = [
        (name, point.step, point.time_ms, repr(point.value))
        for name in md.metric_names(run)
        for point in md.metric(run, name)
    ]
    for path, file in md.files(run).items():
        name, content = parse_media_name(path), fetch_files(file, None, None).read_bytes()
        if name.kind == "histograms":
            histogram = json.loads(content)
            content = summarize(histogram["edges"][0], histogram["edges"][-1], histogram["counts"])
        found.append((name.key, name.step, name.time_ms, content))
    return sorted(found)


def assert_imported(md, logs):
    runs = {run.name: run for run in md.find("synod.run")}
    assert runs.keys() == {file.parent.relative_to(logs).as_posix() for file in logs.rglob("*tfevents*")}
    for name, run in runs.items():
        assert (run.state, read_from_store(md, run)) == ("COMPLETE", read_with_tensorboard(logs / name)), name
    return runs


def test_both_writers_import_to_what_tensorboard_reads(md, logs):
    planned = run_import(md, logs, dry_run=True)
    report = run_import(md, logs)
    runs = assert_imported(md, logs)
    for library in ("torch", "x"):
        steps = {
            name: [point.step for point in md.metric(runs[f"{library}/{name}"], "train/loss")]
            for name in ("restarted", "repeated")
        }
        assert steps == {"restarted": [0, 1, 2, 3, 5], "repeated": [0, 1, 2, 3, 3, 4, 5]}
        assert md.params(runs[f"{library}/tuned/trial"]) == {"lr": 0.1, "layers": 3, "optimizer": "adam", "amp": True}
    assert report.left_out["values for the plugin text"] == 2
    assert sum("incomplete or damaged" in reason for reason in report.left_out) == 2
    assert planned.added == report.added
    revision = md.revision()
    assert (run_import(md, logs.rename(logs.with_name("moved"))).added, md.revision()) == ({}, revision)


@pytest.mark.parametrize("library", ["torch", "x"])
def test_a_training_is_merged_into_one_run(md, logs, library):
    def curves(run):
        return {name: [(point.step, point.value) for point in md.metric(run, name)] for name in md.metric_names(run)}

    assert "wrote 6 of these runs. With --merge" in run_import(md, logs / library, dry_run=True).notes[0]
    late = (logs / library / "tuned/trial").rename(logs / "late")
    assert not run_import(md, logs / library, merge=True).notes
    late.rename(logs / library / "tuned/trial")
    assert run_import(md, logs / library).added == {"points": 1}
    runs = {run.name: run for run in md.find("synod.run")}
    assert [name.partition("/")[0] for name in runs if "/" in name] == ["sweep"] * 3
    assert curves(runs["tuned"]) == {"score": [(0, 0.5)], "split/a": [(1, 1)], "split/b": [(1, 2)]}
    assert curves(runs["parts"]) == {
        "score": [(0, 1), (1, 1)],
        "top/acc/val_a": [(0, 2), (1, 2)],
        "hparam/score": [(0, 0.5)],
    }
    assert (md.params(runs["tuned"])["layers"], md.params(runs["parts"])) == (3, {"lr": 0.1})
    revision = md.revision()
    assert (run_import(md, logs / library, merge=True).added, md.revision()) == ({}, revision)


def test_a_link_to_a_run_is_the_same_run(md, tmp_path):
    writer = pytest.importorskip("tensorboard.summary").Writer(str(tmp_path / "logs/run-5"))
    writer.add_scalar("loss", 1.0, 0)
    writer.close()
    (tmp_path / "logs/latest").symlink_to("run-5")
    assert run_import(md, tmp_path / "logs").added == {"runs": 1, "points": 1}
    assert run_import(md, tmp_path / "logs/latest").added == {}
    assert [run.name for run in md.find("synod.run")] == ["run-5"]


def test_a_renamed_directory_is_reported(md, tmp_path):
    def write(name):
        writer = pytest.importorskip("tensorboard.summary").Writer(str(tmp_path / "logs" / name))
        writer.add_scalar("loss", 1.0, 0)
        writer.close()

    write("group/old")
    assert not run_import(md, tmp_path / "logs").conflicts
    (tmp_path / "logs/group/old").rename(tmp_path / "logs/new")
    write("other")
    for dry_run in (True, False):
        (conflict,) = run_import(md, tmp_path / "logs", dry_run=dry_run).conflicts
        assert conflict.startswith("'new' begins with the same event file as synod.run:group/old")
    assert not run_import(md, tmp_path / "logs").conflicts


def test_an_import_follows_files_that_grow_and_is_interrupted(md, logs, written):
    for directory in logs.glob("*/*"):
        if directory.name != "restarted":
            shutil.rmtree(directory)
    chance, files = random.Random(0), sorted(logs.rglob("*tfevents*"))
    for file in files:
        file.unlink()
    for file in files:
        content = (written / file.relative_to(logs)).read_bytes()
        for size in (chance.randrange(100, len(content)), len(content)):
            file.write_bytes(content[:size])
            with interrupted(chance.randrange(8)):
                run_import(md, logs)
            run_import(md, logs)
            assert_imported(md, logs)


def test_the_command_reports_what_it_did(logs, tmp_path):
    def run(directory, *options):
        endpoints = ["--endpoints", f"file:{tmp_path}/store", "--timeout", "120"]
        return CliRunner().invoke(import_command, ["tensorboard", str(directory), *endpoints, *options])

    assert "added: 2 histograms, 3 images, 6 points, 1 run\n" in run(logs / "torch/torn", "--experiment", "old").output
    assert "added: nothing" in run(logs / "torch/torn").output
    assert "note: add_hparams and add_scalars wrote 3" in run(logs / "torch/tuned").output
    merged = run(logs / "torch/tuned", "--merge").output
    assert ("added: 3 points\n" in merged, merged.count("stays a separate run")) == (True, 3)
    (tmp_path / "empty").mkdir()
    for name, text in (("empty", "no event files"), ("missing", "No such file")):
        assert ((result := run(tmp_path / name)).exit_code != 0, text in result.output) == (True, True)
