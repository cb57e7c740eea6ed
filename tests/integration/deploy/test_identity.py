"""Tests that a restored or recovered cluster has a new identity for its clients, watches and sessions."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from deploy import Cluster
from deploy.commands.restore import restore_cluster
from replica.client import Compacted, Store, connect
from replica.kv.history_origin import REVISION_GAP
from tests.faults.kill_support import digests_at_one_position
from tests.support import idle_client
from tests.support.releases import environment_of, released_sources

from .backup_support import synod

pytestmark = pytest.mark.heavy


@contextmanager
def idle_program(endpoints: str, key: str, sources: Path | None) -> Iterator[subprocess.Popen[str]]:
    program = subprocess.Popen(
        [sys.executable, idle_client.__file__, endpoints, key],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=environment_of(sources),
    )
    with program:
        try:
            yield program
        finally:
            program.kill()


@contextmanager
def idle_programs(endpoints: str, sources: Path) -> Iterator[tuple[subprocess.Popen[str], subprocess.Popen[str]]]:
    """Yield a client of this version and one of the release in ``sources``, once each has written its key."""
    with idle_program(endpoints, "probe", None) as present:
        assert read_output(present) == [3, 4]
        with idle_program(endpoints, "old probe", sources) as released:
            assert read_output(released) == [5, 6]
            yield present, released


def read_output(program: subprocess.Popen[str]) -> list[str]:
    assert program.stdout is not None
    line = program.stdout.readline()
    assert line, "the program has ended"
    found: list[str] = json.loads(line)
    return found


def resume(program: subprocess.Popen[str], seconds: str = "") -> list[str]:
    assert program.stdin is not None
    program.stdin.write(f"{seconds}\n")
    program.stdin.flush()
    return read_output(program)


def value(store: Store, key: str) -> bytes:
    item = store.get(key)
    assert item is not None
    return item.value


def restored_in_place(cluster: Cluster, backup: Path, folder: Path) -> Cluster:
    """Restore the backup at the addresses of the original cluster."""
    made = restore_cluster(backup, folder, base_port=0)
    for entry in made.layout.replicas:
        before = cluster.layout.replica(entry.replica)
        entry.client, entry.peer = before.client, before.peer
    made._directory.save()
    return made


@pytest.mark.timeout(300)
def test_clients_of_the_original_cluster_are_rejected_after_a_restore(tmp_path: Path) -> None:
    sources = released_sources(tmp_path / "sources")
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    restored = None
    try:
        cluster.up()
        endpoints = ",".join(cluster.endpoints)
        with connect(endpoints, timeout_s=60.0) as store:
            store.put("kept", "value")
        synod("backup", str(tmp_path / "backup"), "--endpoints", endpoints)
        with idle_programs(endpoints, sources) as (present, released):
            cluster.down()
            restored = restored_in_place(cluster, tmp_path / "backup", tmp_path / "restored")
            restored.up()
            with connect(endpoints, timeout_s=60.0) as store:
                assert value(store, "kept") == b"value"
                assert store.get("probe") is None
                written = store.put("probe", "another history").revision
                assert written > REVISION_GAP
                with pytest.raises(Compacted, match="before this store was restored"):
                    store.get("kept", revision=1)
                for program in (present, released) * 2:
                    refused, event = resume(program)
                    assert refused.startswith("WrongCluster"), refused
                    assert "restored from a backup" in refused
                    assert event.startswith("WrongCluster"), event
                    assert "restored from a backup" in event
                assert store.get("old probe") is None
                assert value(store, "probe") == b"another history"
    finally:
        cluster.down(timeout_s=5.0)
        if restored is not None:
            restored.down(timeout_s=5.0)


@pytest.mark.timeout(300)
def test_clients_of_the_original_cluster_are_rejected_after_recovery_from_quorum_loss(tmp_path: Path) -> None:
    sources = released_sources(tmp_path / "sources")
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        cluster.up()
        endpoints = ",".join(cluster.endpoints)
        with connect(endpoints, timeout_s=60.0) as store:
            store.put("kept", "value")
        digests_at_one_position(cluster)  # the quorum of that write need not include the survivor
        cluster.stop(3)
        with idle_programs(endpoints, sources) as (present, released):
            cluster.kill(1)
            cluster.kill(2)
            cluster.recover([3])
            cluster.up()
            survivor = cluster.endpoints[0]
            with connect(survivor, timeout_s=60.0) as store:
                assert value(store, "kept") == b"value"
                assert store.get("probe") is None, "writes that the survivor never had are lost"
                assert store.put("probe", "another history").revision > REVISION_GAP
                store.compact(store.put("kept", "later").revision)
            cluster.add()
            with connect(cluster.endpoints[1], timeout_s=60.0) as store:
                assert value(store, "probe") == b"another history"
            # It retries the other two until its deadline, then reports what it found.
            for program in (present, released):
                while "recovered" not in (outcome := resume(program, "2")[0]):
                    assert not outcome.isdecimal()
            cluster.restart(3)
            with connect(survivor, timeout_s=60.0) as store:
                assert store.get("old probe") is None
                assert value(store, "probe") == b"another history"
    finally:
        cluster.down(timeout_s=5.0)
