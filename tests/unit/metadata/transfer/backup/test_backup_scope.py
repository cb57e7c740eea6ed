"""What a backup of one metadata store takes where several share a cluster and a root, and what it costs."""

import hashlib
import shutil

import pytest
from click.testing import CliRunner

from replica.client import connect
from synod.cli import main
from synod.metadata import Metadata
from synod.metadata.metrics import bulk_reader
from synod.metadata.storage.discovery import find_prefixes
from synod.metadata.transfer import export
from synod.metadata.transfer.records import PointsRecord
from tests.support.rounds import Meter

from .backup_support import upload
from .support import NOTES, train

pytestmark = pytest.mark.heavy


def has_blob(backup, content):
    return any(backup.rglob(hashlib.sha256(content).hexdigest()))


def linked(root, path):
    (root / "mine").mkdir()
    (root / "mine" / "link").symlink_to(path)
    return root / "mine" / "link"


@pytest.mark.parametrize(
    "name",
    [
        lambda root, _: root / "stores",
        lambda _, path: path.parents[2],
        lambda _, path: path.as_uri(),
        lambda root, path: f"{root}/stores/.//{path.relative_to(root / 'stores')}",
        linked,
    ],
)
def test_another_prefixs_files_are_omitted_and_reported(lab, team, root, tmp_path, name):
    train(team, "secret")
    lab.put_artifact("Data", name="all", uri=str(name(root, next(root.rglob(NOTES.replace("?", "*"))))))
    train(lab, "own")
    (problem,) = lab.backup(tmp_path / "backup", include=[tmp_path]).problems
    assert "Data:all" in problem
    assert "another key prefix" in problem
    assert (has_blob(tmp_path / "backup", b"own"), has_blob(tmp_path / "backup", b"secret")) == (True, False)


@pytest.mark.parametrize("depth", range(4))
def test_another_stores_mlflow_directory_is_omitted(lab, team, root, tmp_path, depth):
    team.define_type("Train", kind="execution")
    run = team.put_execution("Train", external_id="c" * 32)
    upload(team, run, path := root / "0" / run.mlflow_id / "artifacts" / "w.bin", b"secret")
    lab.put_artifact("Data", uri=str([path, *path.parents][depth]))
    assert len(lab.backup(tmp_path / "backup").problems) == 1
    assert not has_blob(tmp_path / "backup", b"secret")
    assert team.backup(tmp_path / "backup").problems == []
    assert has_blob(tmp_path / "backup", b"secret")


def test_a_directory_that_only_looks_like_mlflows_is_saved(lab, root, tmp_path):
    (path := root / "old-mlruns" / "0" / ("d" * 32) / "artifacts" / "w.bin").parent.mkdir(parents=True)
    path.write_bytes(b"old")
    lab.put_artifact("Data", uri=str(root / "old-mlruns"))
    assert (lab.backup(tmp_path / "backup").problems, has_blob(tmp_path / "backup", b"old")) == ([], True)


def test_the_operator_may_include_another_stores_directory(lab, team, root, tmp_path):
    train(team, "secret")
    (directory,) = (root / "stores").iterdir()
    lab.put_artifact("Data", uri=str(directory))
    assert lab.backup(tmp_path / "backup", include=[directory]).problems == []
    assert has_blob(tmp_path / "backup", b"secret")


def test_a_copied_store_backs_up_the_files_that_it_inherited(tmp_path):
    with connect(f"file:{tmp_path}/original") as store:
        train(Metadata(store), "inherited")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with connect(f"file:{tmp_path}/copy") as store:
        assert Metadata(store).backup(tmp_path / "backup").problems == []
    assert has_blob(tmp_path / "backup", b"inherited")


@pytest.mark.parametrize("command", ["backup", "export"])
def test_without_a_prefix_the_other_stores_are_named(tmp_path, command):
    url = f"file:{tmp_path}/store"

    def run(name, *options, **variables):
        return CliRunner().invoke(
            main, ["md", command, str(tmp_path / name), "--endpoints", url, *options], env=variables
        )

    with connect(url) as store:
        for prefix in ("vision/", "md/nested/"):
            Metadata(store, prefix=prefix).define_type("Data")
        store.put("site/layout", "wide")
        store.put("site/types", "posts")
        assert store.call(find_prefixes) == ["md/nested/", "vision/"]
    refused = run("a")
    assert (refused.exit_code, "'md/nested/', 'vision/'" in refused.stderr) == (2, True)
    assert not (tmp_path / "a").exists()
    assert (run("b", "--prefix", "md/").exit_code, run("c", "--prefix", "vision/").stderr) == (0, "")
    assert run("e", SYNOD_PREFIX="vision/").stderr == ""
    with connect(url) as store:
        train(Metadata(store), "a")
    warned = run("d")
    assert (warned.exit_code, "'vision/'" in warned.stderr) == (0, True)


def test_a_backup_makes_less_than_one_sequential_request_a_run(root, tmp_path):
    meter, runs = Meter(), 80
    with connect("memory:") as store:
        md = Metadata(store)
        md.define_type("Train", kind="execution")
        for number in range(runs):
            run = md.put_execution("Train")
            md.log_metrics(run, {f"m{metric}": [(0, 1.0)] for metric in range(70 if number < 20 else 2)})
            upload(md, run, root / "0" / run.mlflow_id / "artifacts" / "w.bin", b"w")
            if number == runs // 2:
                md.reap()  # merges the tails so far
        meter.attach(store)
        with meter.measure() as cost:
            assert md.backup(tmp_path / "backup").problems == []
    assert cost.trips < runs * 0.6, cost.log
    assert cost.requests < runs * 20


@pytest.mark.parametrize("limit", ["OBJECTS_AT_ONCE", "OBJECT_BYTES_MAX", "METRIC_POINTS_MAX", "TAIL_WEIGHT_MAX"])
def test_exported_points_are_those_that_a_read_returns(lab, monkeypatch, limit):
    monkeypatch.setattr(bulk_reader, limit, 1)
    runs, names = [lab.put_execution("Train") for _ in range(2)], ["a", "a/b", "z" * 120]
    for value in range(3):
        lab.reap()
        for run in runs:
            lab.log_metrics(run, {name: [(step, value) for step in range(400 - value, -2, -1)] for name in names})

    async def read(store):
        return [record async for record in export(lab._inner(store)) if isinstance(record, PointsRecord)]

    exported = [(int(each.object), each.metric, *point) for each in lab.store.call(read) for point in each.points]
    stored = [(run.id, name, point) for run in runs for name in names for point in lab.metric(run, name)]
    assert exported == [(run, name, point.step, point.value, point.time_ms) for run, name, point in stored]
