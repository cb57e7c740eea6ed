"""Tests of which clusters count as leftovers. A script stands in for `docker` and records its calls."""

from __future__ import annotations

import os

import pytest

from deploy import ClusterLayout
from deploy.local_cluster.claims import Claim, drop_abandoned_claim
from deploy.local_cluster.leftovers import remove_leftovers


@pytest.fixture
def calls(tmp_path, monkeypatch):
    program = tmp_path / "bin" / "docker"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls\n[ ! -e {tmp_path}/broken ]\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}{os.pathsep}{os.defpath}")
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path / "home"))
    (tmp_path / "calls").touch()
    return (tmp_path / "calls").read_text


def claim(tmp_path, cluster, *, dead):
    layout = ClusterLayout(cluster=cluster, driver="docker", protocol="raft")
    made = Claim(tmp_path / "deleted", layout)
    made.update(layout)
    if dead:
        os.close(made._descriptor)  # as the kernel does for a process that is killed
    return made


def test_only_the_clusters_of_dead_owners_are_removed_and_only_once(tmp_path, calls):
    live = claim(tmp_path, "11111111", dead=False)
    claim(tmp_path, "22222222", dead=False).release()
    claim(tmp_path, "33333333", dead=True)
    assert list(remove_leftovers()) == ["removed cluster 33333333 (docker), which an earlier run left behind"]
    assert {line.split()[0] for line in calls().splitlines()} == {"ps", "network", "volume"}
    assert all("synod.cluster=33333333" in line for line in calls().splitlines())
    assert list(remove_leftovers()) == []
    live.release()


def test_a_removal_that_fails_is_reported_and_tried_again(tmp_path, calls):
    claim(tmp_path, "33333333", dead=True)
    (tmp_path / "broken").touch()
    assert "".join(remove_leftovers()).startswith("cannot remove cluster 33333333")
    (tmp_path / "broken").unlink()
    assert "".join(remove_leftovers()).startswith("removed")


def test_a_cluster_of_another_engine_waits_for_a_run_on_that_engine(tmp_path, calls, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("DOCKER_CONTEXT", "other")
        claim(tmp_path, "33333333", dead=True)
    assert (list(remove_leftovers()), calls()) == ([], "")
    monkeypatch.setenv("DOCKER_CONTEXT", "other")
    assert len(list(remove_leftovers())) == 1


def test_a_cluster_that_the_user_started_again_is_kept(tmp_path, calls):
    claim(tmp_path, "33333333", dead=True)
    drop_abandoned_claim("33333333")
    assert (list(remove_leftovers()), calls()) == ([], "")
