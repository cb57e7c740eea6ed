"""Clients of the last release share a store that has hidden attempts, forks and alias stamps."""

import json
import subprocess
import sys

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main as cli
from synod.metadata.maintenance.check import check
from synod.metadata.storage.keys import Keys
from tests.support.releases import (
    environment_of,
    released_sources,
    run_cli,
)
from tests.support.shortcuts import shortcuts

__all__ = ["shortcuts"]

OLD_CLIENT = """
import json, os, sys
from click.testing import CliRunner
import synod
from synod.cli import main
assert synod.__file__.startswith(os.getcwd())

def command(*arguments):
    result = CliRunner().invoke(main, ["md", *arguments], catch_exceptions=False)
    assert result.exit_code == 0, result.output

def read():
    command("check", "--files")
    with synod.connect() as store:
        md = synod.Metadata(store)
        runs = {
            run.name: [[point.value for point in md.metric(run, "loss")], len(md.files(run)), md.params(run)["lr"]]
            for run in md.find("synod.run")
        }
    return runs | {"best": synod.download("net@best").read_text()}

before = read()
command("backup", "backup")
command("sync", sys.argv[1])
with synod.start_run("kept", key="kept", step=3, reopen=True, params={"lr": 3}) as run:
    run.log_metrics({"loss": 3}, step=3)
    with open("weights", "w") as file:
        file.write("old client")
    run.log_model("weights", "net", aliases="best", keep=1)
with synod.connect() as store:
    md = synod.Metadata(store)
    for run in md.find("synod.run", "name LIKE 'deleted%'"):
        md.delete(run)
    md.gc(grace_s=0)
print(json.dumps([before, read()]))
"""

OLD_CLEANER = """
import json, sys
import synod
from synod.metadata.check import check
assert synod.download("net").read_text() == "weights"
with synod.connect() as store:
    md, fork = synod.Metadata(store), int(sys.argv[1])
    faults = store.call(check).faults
    assert not faults, faults
    print(json.dumps([point.value for point in md.metric(fork, "loss")]))
    md.delete(fork)
"""


def train(name, steps, value, weights=None, **options):
    with synod.start_run(name, key=name, step=steps.start, reopen=True, params={"lr": value}, **options) as run:
        for step in steps:
            run.log_metrics({"loss": value}, step=step)
        if value == 1:
            run.log({"sample": synod.Image(b"\x89PNG " + name.encode())}, step=steps[-1])
        if weights:
            weights.write_text(f"{name} {value}")
            run.log_model(weights, "net", aliases="best")
    return run.id


def values(metrics):
    return [point.value for point in metrics["loss"]]


@pytest.mark.heavy
def test_the_last_release_reads_resumes_checks_deletes_and_collects(tmp_path, monkeypatch):
    sources, weights = released_sources(tmp_path / "release"), tmp_path / "weights"
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    for steps, value in ((range(5), 1), (range(2, 4), 2)):
        kept, deleted = train("kept", steps, value, weights), train("deleted", steps, value)
    fork, orphan = train("fork", range(3, 5), 5, fork_from=kept), train("orphan", range(3, 5), 6, fork_from=deleted)
    deleted_fork = train("deleted fork", range(3, 4), 7, fork_from=kept)
    for name, model in (("offline", None), ("late", weights)):
        with monkeypatch.context() as patch:
            patch.setenv("SYNOD_SPOOL", str(tmp_path / name))
            train(name, range(1), 8, model, offline=True)

    command = [sys.executable, "-c", OLD_CLIENT, tmp_path / "offline"]
    before, after = json.loads(subprocess.check_output(command, cwd=sources, env=environment_of(sources)))

    resumed, forks = [[1, 1, 2, 2], 0, 2], {"fork": [[5, 5], 0, 5], "orphan": [[6, 6], 0, 6]}
    assert before == forks | {"kept": resumed, "deleted": resumed, "deleted fork": [[7], 0, 7], "best": "kept 2"}
    assert after == forks | {"kept": [[1, 1, 2, 3], 0, 3], "offline": [[8], 0, 8], "best": "old client"}
    assert CliRunner().invoke(cli, ["md", "sync", str(tmp_path / "late")]).exit_code == 0
    assert synod.download("net@best").read_text() == "old client"
    assert train("kept", range(3, 4), 4) == kept
    successor = train("deleted", range(1), 9)
    with synod.connect() as store:
        md = synod.Metadata(store)
        curves = [values(md.attempt_metrics(kept, each.number)) for each in md.attempts(kept)]
        assert curves == [[1] * 5, [2, 2], [3], [4]]
        assert (md.attempts(kept)[0].params, len(md.attempts(successor))) == ({"lr": 1}, 1)
        assert ([each.id for each in md.forks(kept)], md.fork_source(orphan).run) == ([fork], None)
        assert values(md.shared_metrics(fork)) == [1, 1, 2]
        assert (store.call(check).faults, md.check_files().faults) == ([], [])

        md.gc(grace_s=0)
        keys = Keys("md/")
        for run in (deleted, deleted_fork):
            encoded = keys.object(run).removeprefix(keys.objects)
            assert [item.key for item in store.range("md/") if encoded in item.key] == []
        assert values(md.attempt_metrics(kept, 1)) == [1] * 5


@pytest.mark.heavy
def test_the_last_release_checks_and_deletes_a_fork_with_its_beginning_and_later_values(tmp_path, monkeypatch):
    sources, weights = released_sources(tmp_path / "release"), tmp_path / "weights"
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    source = train("source", range(3), 2)
    weights.write_text("weights")
    with synod.start_run("fork", fork_from=source, step=2) as fork:
        fork.log({"loss": 3})
        fork.log_model(weights, "net", step=2)
        fork.log({"val": 0.5}, step=2)
    with synod.connect() as store:
        synod.Metadata(store).delete(source)
    command = [sys.executable, "-c", OLD_CLEANER, str(fork.id)]
    listed = subprocess.check_output(command, cwd=sources, env=environment_of(sources))
    assert json.loads(listed) == [3]
    with synod.connect() as store:
        assert (store.call(check).faults, list(store.range(Keys("md/").attempts_of(fork.id)))) == ([], [])


@pytest.mark.heavy
def test_a_run_that_the_last_release_has_imported_gets_its_attempts_from_the_next_import(tmp_path, monkeypatch):
    sources, team = released_sources(tmp_path / "release"), f"file:{tmp_path}/team"
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/laptop")

    def command(*arguments):
        result = CliRunner().invoke(cli, ["md", *map(str, arguments)], catch_exceptions=False)
        assert result.exit_code == 0, result.output

    train("job", range(5), 2)
    train("job", range(2, 6), 3)
    command("export", tmp_path / "first.jsonl")
    run_cli(sources, "md", "import", tmp_path / "first.jsonl", "--endpoints", team)
    train("job", range(4, 7), 4)
    command("export", tmp_path / "second.jsonl")
    command("import", tmp_path / "second.jsonl", "--endpoints", team)
    with synod.connect(team) as store:
        md = synod.Metadata(store)
        (run,) = md.find("synod.run")
        assert [point.value for point in md.metric(run, "loss")] == [2, 2, 3, 3, 4, 4, 4]
        assert [values(md.attempt_metrics(run, each.number)) for each in md.attempts(run)] == [
            [2] * 5,
            [3] * 4,
            [4] * 3,
        ]
        assert [each.params["lr"] for each in md.attempts(run)] == [2, 3, 4]
