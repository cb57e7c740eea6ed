"""The samples of hidden attempts and forks open whole."""

import json
import shlex
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner

import synod
from synod.cli import main
from synod.cli.md.tracking import NOT_DONE, sync
from synod.metadata.maintenance.check import check
from tests.formats import attempts
from tests.formats.releases.__main__ import run_command

from .clock_support import follow_advice


def read_files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def pairs(points):
    return [(point.step, point.value) for point in points]


@pytest.mark.parametrize("archive", sorted(Path(attempts.__file__).parent.glob("*.tar.xz")), ids=lambda path: path.name)
@pytest.mark.parametrize("source", ["store", "export"])
def test_every_attempt_is_read(tmp_path, archive, source):
    with tarfile.open(archive) as packed:
        packed.extractall(tmp_path, filter="data")
    url = f"file:{tmp_path / source}"
    if source == "store":
        # The store has the two later attempts, with neither a step nor a clock reading.
        spooled = read_files(tmp_path / "spool")
        refused = CliRunner().invoke(sync, [str(tmp_path / "spool"), "--assume-dead", "--endpoints", url, "--json"])
        (problem,) = json.loads(refused.stdout)[0]["problems"]
        assert (refused.exit_code, read_files(tmp_path / "spool")) == (NOT_DONE, spooled)
        listing = CliRunner().invoke(main, [*shlex.split(problem.split("`")[1])[1:], "--json"])
        assert len(json.loads(listing.stdout)) == 2
        assert "started at 2026-12-30 00:20:55 UTC" in problem
        assert follow_advice(problem, 1).exit_code == 0
    else:
        run_command("md", "import", tmp_path / "export.jsonl", "--endpoints", url)
    with synod.connect(url) as store:
        md = synod.Metadata(store)
        runs = {run.name: run for run in md.find("synod.run")}
        listed = md.attempts(runs["resumed"])
        assert [(each.params["lr"], each.state) for each in listed] == [(lr, "COMPLETE") for lr in (1, 2, 3)]
        curves = [pairs(md.attempt_metrics(runs["resumed"], each.number)["loss"]) for each in listed]
        assert curves == [[(0, 1), (1, 1), (2, 1), (3, 1)], [(2, 2), (3, 2), (4, 2)], [(0, 3)]]
        assert pairs(md.shared_metrics(runs["fork"])["loss"]) == [(0, 1), (0, 3), (1, 1), (2, 2)]
        offline = [5, 5, 6, 6, 7, 7] if source == "store" else [6, 6, 7, 7]
        assert pairs(md.metric(runs["offline"], "loss")) == list(enumerate(offline))
        assert len(listed[0].media) == (1 if source == "store" else 0)  # exports have no hidden media
        assert store.call(check).faults == []
