"""Real MLflow stores are imported, and MLflow's client reads the same from both sides.

Of two SQLite servers, the second is MLflow 2 if the peer ``mlflow2`` is installed.
"""

import json
import re
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import NamedTuple

import pytest
from click.testing import CliRunner

import synod
from bench.micro.micro_metadata.mlflow_server import mlflow_server
from synod.cli import main
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.importer.pipeline import import_mlflow, read_mlflow
from tests.support.mlflow import console_process, find_mlflow_python, mlflow_python, run_script
from tests.support.postgresql import PASSWORD, postgresql_server
from tests.support.replica_process import replica_process
from tests.support.trainings import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]

PROGRAMS = Path(__file__).parent / "programs"
LIVE = PROGRAMS / "live_for_import.py"

DIE_MIDWAY = """
import os, sys, synod
from synod.metadata.mlflow.importer.pipeline import import_mlflow, read_mlflow

endpoint, place, artifacts = sys.argv[1:]
source = read_mlflow(place, artifacts=artifacts, copy_artifacts=True)
die = lambda read: read < 18 or os.kill(os.getpid(), 9)
synod.connect(endpoint).call(lambda store: import_mlflow(synod.AsyncMetadata(store), source, progress=die))
"""


class Source(NamedTuple):
    python: str
    directory: Path
    seen: dict


def read_everything(python, url, directory):
    run_script(python, PROGRAMS / "read_for_import.py", url, "seen.json", cwd=directory)
    return json.loads((directory / "seen.json").read_text())


def fill(python, directory, label):
    directory.mkdir()
    with mlflow_server(python, f"sqlite:///{directory}/mlflow.db", directory) as (url, _):
        run_script(python, PROGRAMS / "fill_for_import.py", url, label, cwd=directory)
        return Source(python, directory, read_everything(python, url, directory))


def without(entity, *names):
    return {name: value for name, value in entity.items() if name not in names}


def compare(source, after, renamed):
    """Check that everything in a source is in the store, under the ids and names that the report gave."""
    before = source.seen
    ids = {each: each for each in before["experiments"]}
    names = {each: each for each in before["models"]}
    merged = set()
    for line in renamed:
        if match := re.fullmatch(r"experiment (\d+) .* is (merged into )?experiment (\d+) .* here", line):
            ids[match[1]] = match[3]
            merged |= {match[1]} if match[2] else set()
        else:
            match = re.fullmatch(r"the model '(.*)' is '(.*)' here", line)
            names[match[1]] = match[2]

    def here(entity):
        text = json.dumps(entity)
        for old, new in names.items():
            text = text.replace(f"models:/{old}/", f"models:/{new}/").replace(f'\\"{old}\\"', f'\\"{new}\\"')
        return json.loads(text) | ({"experiment_id": ids[entity["experiment_id"]]} if "experiment_id" in entity else {})

    def assert_same(theirs, ours, location):
        moved = [] if theirs[location].startswith("mlflow-artifacts:") else [location]
        # The local run without files has no directory, so it keeps its URI.
        assert ours[location].startswith("mlflow-artifacts:") or (theirs["files"], ours[location]) == (
            {},
            theirs[location],
        )
        assert without(ours, *moved) == without(here(theirs), *moved)

    for identity, theirs in before["experiments"].items():
        ours = after["experiments"][ids[identity]]
        assert ours["name"].partition("~")[0] == theirs["name"]
        assert ours["tags"].items() >= theirs["tags"].items()
        if identity not in merged:
            assert_same(without(theirs, "name", "tags"), without(ours, "name", "tags"), "artifact_location")
    for run_id, theirs in before["runs"].items():
        assert_same(theirs, after["runs"][run_id], "artifact_uri")
    for model_id, theirs in before["logged_models"].items():
        assert_same(theirs, after["logged_models"][model_id], "artifact_location")
    for name, theirs in before["models"].items():
        assert after["models"][names[name]] == here(theirs)
    return names


def test_two_databases_are_read_back_through_mlflows_client(tmp_path):
    newer = mlflow_python()
    pythons = {"one": newer, "two": find_mlflow_python("mlflow2") or newer}
    sources = [fill(python, tmp_path / label, label) for label, python in pythons.items()]
    root = str(tmp_path / "root")
    with replica_process(tmp_path / "replica") as endpoint, synod.connect(endpoint) as store:

        def bring(place):
            arguments = ["md", "import", "mlflow", place, "--copy-artifacts", "--artifacts", root, "--json"]
            result = CliRunner().invoke(main, [*arguments, "--endpoints", endpoint], catch_exceptions=False)
            assert result.exit_code == 0, result.output
            return json.loads(result.stdout)

        reports = []
        for source in sources:
            place = f"sqlite:///{source.directory}/mlflow.db"
            died = subprocess.run([sys.executable, "-P", "-c", DIE_MIDWAY, endpoint, place, root], check=False)
            assert died.returncode == -signal.SIGKILL
            reports.append(report := bring(place))
            print(source.python, report)  # noqa: T201 - shown when the test fails
            assert 0 < report["added"]["executions"] < len(source.seen["runs"]) == report["tables"]["runs"]["imported"]
            assert [("not found" in reason, count) for reason, count in report["left_out"].items()] == [(True, 1)]
            assert not report["conflicts"]
            assert not bring(place)["added"]
            for files in ("mlartifacts", "local"):
                shutil.rmtree(source.directory / files)
        assert not reports[0]["renamed"]
        assert not store.call(check).faults
        with console_process(endpoint, root) as console:
            for label, source, report in zip(pythons, sources, reports, strict=True):
                after = read_everything(source.python, console.url, source.directory)
                assert after["runs"].keys() == {run_id for each in sources for run_id in each.seen["runs"]}
                name = compare(source, after, report["renamed"])["classifier"]
                files = synod.download(f"{name}@champion", target=tmp_path / f"{label}.model", endpoints=endpoint)
                assert f"{label} 1".encode() in (files / "python_model.pkl").read_bytes()


def read_traces(python, url, directory, **environment):
    run_script(python, LIVE, url, "read", cwd=directory, **environment)
    return json.loads((directory / "traces.json").read_text())


def run_import(endpoint, place, *options):
    result = CliRunner().invoke(
        main,
        ["md", "import", "mlflow", place, "--endpoints", endpoint, "--timeout", "60", *options],
        catch_exceptions=False,
    )
    assert PASSWORD not in result.output
    return result


def test_a_server_on_postgresql_is_imported_while_it_is_written_and_then_again(tmp_path, monkeypatch):
    pytest.importorskip("psycopg")
    monkeypatch.chdir(tmp_path)
    python, root, progress = mlflow_python(), str(tmp_path / "root"), tmp_path / "progress"
    progress.touch()
    with (
        postgresql_server() as database,
        mlflow_server(python, database, tmp_path) as (url, _),
        replica_process(tmp_path / "replica") as endpoint,
        synod.connect(endpoint, timeout_s=60) as store,
        ThreadPoolExecutor(1) as pool,
    ):
        run_script(python, PROGRAMS / "fill_for_import.py", url, "one", cwd=tmp_path)
        writer = pool.submit(run_script, python, LIVE, url, "fill", "write", "change", cwd=tmp_path)
        steps = []

        def wait_for_writes(read):
            if read == 1:
                steps.append(progress.stat().st_size)
                wait_until(lambda: writer.done() or progress.stat().st_size > steps[-1] + 3, "MLflow's writer")

        try:
            wait_for_writes(1)
            source = read_mlflow(database, artifacts=root, copy_artifacts=True)
            store.call(lambda inner: import_mlflow(synod.AsyncMetadata(inner), source, progress=wait_for_writes))
        finally:
            (tmp_path / "stop").touch()
            writer.result()
        md = synod.Metadata(store)
        ahead, behind = (len(list(md.metric(md.by_name("synod.run", name), "live"))) for name in ("ahead", "behind"))
        assert 0 < behind <= ahead <= min(behind, steps[-1]) + 1, "nothing that was written after the snapshot"

        options = ("--copy-artifacts", "--artifacts", root, "--json")
        report = json.loads(run_import(endpoint, database, *options).stdout)
        assert (report["conflicts"], [name for name, rows in report["tables"].items() if rows["left"]]) == (
            [],
            ["model_version_tags"],
        )
        revision = md.revision()
        assert run_import(endpoint, database.replace("+psycopg", "+psycopg2"), *options).exit_code == 0
        assert md.revision() == revision
        assert "authentication failed" in run_import(endpoint, database.replace("@", "x@")).output
        assert "not an MLflow database" in run_import(endpoint, database.removesuffix("postgres") + "template1").output
        assert not store.call(check).faults
        stored = store.call(lambda inner: synod.AsyncMetadata(inner).backend.db.read_prefix(b"md/", revision))
        assert not any(PASSWORD.encode() in each.key + each.value for each in stored)

        before, traces = read_everything(python, url, tmp_path), read_traces(python, url, tmp_path)
        shutil.rmtree(tmp_path / "mlartifacts")
        with console_process(endpoint, root) as console:
            after = read_everything(python, console.url, tmp_path)
            assert {kind: each.keys() for kind, each in after.items()} == {
                kind: each.keys() for kind, each in before.items()
            }
            assert not report["renamed"]
            compare(Source(python, tmp_path, before), after, [])
            assert len(traces) > 4
            assert read_traces(python, console.url, tmp_path) == traces


def test_the_traces_and_prompts_of_a_moved_directory_are_read_back(tmp_path):
    python, root, uri = mlflow_python(), str(tmp_path / "root"), (tmp_path / "mlruns").as_uri()
    run_script(python, LIVE, uri, "fill", cwd=tmp_path, MLFLOW_ALLOW_FILE_STORE="true")
    before = read_traces(python, uri, tmp_path, MLFLOW_ALLOW_FILE_STORE="true")
    moved = (tmp_path / "mlruns").rename(tmp_path / "moved")
    with replica_process(tmp_path / "replica") as endpoint, console_process(endpoint, root) as console:
        report = json.loads(run_import(endpoint, str(moved), "--artifacts", root, "--json").stdout)
        assert (report["added"]["traces"], report["left_out"]) == (3, {})
        assert read_traces(python, console.url, tmp_path) == before


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_two_workspaces_are_imported_one_at_a_time(tmp_path, monkeypatch, kind):
    monkeypatch.chdir(tmp_path)
    python, root, program = mlflow_python(), str(tmp_path / "root"), PROGRAMS / "fill_workspaces.py"
    server = postgresql_server() if kind == "postgresql" else nullcontext(f"sqlite:///{tmp_path}/mlflow.db")
    with server as database, replica_process(tmp_path / "replica") as endpoint:
        with mlflow_server(python, database, tmp_path, "--enable-workspaces") as (url, _):
            run_script(python, program, url, cwd=tmp_path)
        refused = run_import(endpoint, database)
        assert (refused.exit_code, "'acme', 'default'" in refused.stderr) == (1, True)
        for workspace in ("acme", "default"):
            prefix = ("--prefix", f"{workspace}/")
            options = ("--workspace", workspace, "--copy-artifacts", "--artifacts", root, "--json", *prefix)
            report = json.loads(run_import(endpoint, database, *options).stdout)
            assert (report["conflicts"], report["renamed"], list(report["left_out"])) == (
                [],
                [],
                ["rows of other workspaces"],
            )
            assert report["tables"]["runs"] == report["tables"]["spans"] == {"imported": 1, "left": 1}
            with console_process(endpoint, root, *prefix) as console:
                run_script(python, program, console.url, "check", workspace, cwd=tmp_path)
