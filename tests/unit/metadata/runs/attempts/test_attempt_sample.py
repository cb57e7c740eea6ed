"""The samples of hidden attempts and forks open whole."""

import tarfile
from pathlib import Path

import pytest

import synod
from synod.metadata.maintenance.check import check
from tests.formats import attempts
from tests.formats.releases.__main__ import run_command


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
        run_command("md", "sync", tmp_path / "spool", "--assume-dead", "--attempt", 1, "--endpoints", url)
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
