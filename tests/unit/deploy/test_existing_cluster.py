"""Tests of what ``synod cluster up`` does with its options if the cluster exists already."""

import pytest
from click.testing import CliRunner

from deploy import Cluster
from synod.cli import main

CREATED = "--replicas 5 --protocol raft --option batch_max=2 --base-port 17001 --metrics --durability none"


@pytest.mark.parametrize(
    ("created", "repeated", "differing"),
    [
        (CREATED, CREATED, ""),
        ("--topology wan3 --leader-region ohio --tls", "--topology wan3 --leader-region ohio --tls", ""),
        ("--base-port 0 --fault-injection", "--base-port 0 --fault-injection", ""),
        ("", "--driver process --replicas 3 --shaping auto --sync-mode auto --timeout 5", ""),
        (CREATED, "--option malformed", "--option"),
        (CREATED, f"{CREATED} --tls", "--tls"),
        (CREATED, "--replicas 3 --protocol multipaxos", "--replicas, --protocol"),
        (CREATED, "--option batch_max=3 --base-port 17002", "--option, --base-port"),
        ("", "--topology wan3 --metrics --fault-injection", "--topology, --metrics, --fault-injection"),
    ],
)
def test_options_that_differ_from_the_cluster_are_refused(tmp_path, monkeypatch, created, repeated, differing):
    starts = []
    monkeypatch.setattr(Cluster, "up", lambda *_, **__: starts.append(True))
    monkeypatch.setattr(Cluster, "leader", lambda _: 1)
    for options in (created, repeated):
        result = CliRunner().invoke(main, ["cluster", "up", "--folder", str(tmp_path), "--json", *options.split()])
    assert (result.exit_code, len(starts)) == ((2, 1) if differing else (0, 2)), result.output
    assert not differing or f"differs in {differing};" in result.stderr
