"""Every everyday task at a tiny size, beside the real peers."""

import argparse
import json
import sys

import pytest

from bench.micro.everyday.__main__ import GROUPS, find_missing_peers, main
from bench.micro.everyday.keys import many_keys
from bench.micro.everyday.runner import run_group
from bench.micro.everyday.site import Site
from bench.micro.everyday.task import Group, Task, nothing
from deploy.administration import admin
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


@pytest.mark.heavy
@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak memory of other processes in /proc")
def test_a_task_starts_after_a_snapshot_of_its_inputs():
    def has_snapshot(site, _facts):
        status = admin.status(site.facts["endpoints"])
        return status.snapshot_frontier > 0

    group = Group(
        "etcd", Site.start_cluster, nothing, [Task("cli-any", "", 10, many_keys, has_snapshot, expected=True)]
    )
    (row,) = run_group(group, argparse.Namespace(scale=1, seed=1, replicas=1, mlflow=""), has_peer=False)
    assert not row.error
