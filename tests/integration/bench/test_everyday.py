"""Every everyday task at a tiny size, beside the real peers."""

import json

import pytest

from bench.micro.everyday.__main__ import GROUPS, find_missing_peers, main
from tests.support.mlflow import mlflow_python


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_every_task_gives_its_expected_result_on_synod_and_on_its_peer(capsys):
    python = mlflow_python()
    if missing := find_missing_peers(python):
        pytest.skip(str(missing))
    status = main(["--scale", "0.001", "--seed", "7", "--mlflow", python, "--json"])
    rows = json.loads(capsys.readouterr().out)["rows"]
    assert (status, [row["error"] for row in rows if row["error"]]) == (0, [])
    assert {row["name"]: set(row["costs"]) for row in rows} == {
        task.name: {"Synod", group.peer} if task.peer else {"Synod"} for group in GROUPS for task in group.tasks
    }
