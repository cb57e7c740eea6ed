"""Tests of replacing lost replicas under load, for protocols with per-key ordering or none."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

import pytest
from click.testing import CliRunner

from deploy import Cluster, ClusterError
from replica.client import NotCommitted, SynodError, connect
from synod.cli import main
from tests.support.marks import slow

KEYS = 20

PAUSE_S = 0.01
"""Pause between writes: the test needs progress, not throughput."""


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path / "cluster"
    if Cluster.exists(tmp_path / "cluster"):
        Cluster.open(tmp_path / "cluster").down(timeout_s=5.0)


class Load:
    """Writes ever higher numbers under a few keys, and remembers what was acknowledged."""

    def __init__(self, endpoints: list[str]) -> None:
        self.acknowledged: dict[str, int] = {}
        self.unknown: dict[str, set[int]] = {}
        self.count = 0
        self.longest_s = 0.0
        """Between two acknowledgements."""
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(",".join(endpoints),))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self, endpoints: str) -> None:
        with connect(endpoints, timeout_s=60.0) as store:
            number, last = 0, time.monotonic()
            while not self._over.is_set():
                time.sleep(PAUSE_S)
                number += 1
                key = f"key {number % KEYS}"
                try:
                    store.put(key, b"%d" % number)
                except NotCommitted:
                    continue
                except SynodError:
                    self.unknown.setdefault(key, set()).add(number)
                else:
                    self.acknowledged[key] = number
                    self.count += 1
                    self.longest_s = max(self.longest_s, time.monotonic() - last)
                    last = time.monotonic()

    def await_more(self, timeout_s: float = 60.0) -> None:
        """Wait until further writes are acknowledged."""
        deadline, before = time.monotonic() + timeout_s, self.count
        while self.count < before + KEYS:
            assert time.monotonic() < deadline, f"no writes within {timeout_s} s"
            time.sleep(0.02)

    def check(self, endpoints: list[str]) -> None:
        """Assert that each key has its last acknowledged value, or that of a write with an unknown outcome."""
        with connect(",".join(endpoints), timeout_s=60.0) as store:
            for key, number in self.acknowledged.items():
                item = store.get(key)
                assert item is not None, key
                assert int(item.value) in {number, *self.unknown.get(key, ())}, key


def replace(cluster: Cluster, lost: int) -> int:
    """Replace a replica, retrying while the change needs another replica to be up."""
    while True:
        try:
            return cluster.replace(lost, timeout_s=120.0)
        except ClusterError as error:
            if "too few of the members can be reached" not in str(error):
                raise


def synod(folder: Path, *arguments: str) -> str:
    result = CliRunner().invoke(main, [*arguments, "--folder", str(folder)], prog_name="synod")
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.timeout(300)
@pytest.mark.parametrize("protocol", [slow("abd"), slow("wpaxos"), "epaxos"])
@pytest.mark.heavy
def test_a_lost_disk_is_replaced_under_load_though_another_replica_is_killed_meanwhile(
    folder: Path, protocol: str
) -> None:
    cluster = Cluster.create(folder, protocol=protocol, base_port=0)
    cluster.up()
    with Load(cluster.endpoints) as load, ThreadPoolExecutor(1) as beside:
        load.await_more()
        cluster.kill(3)
        shutil.rmtree(folder / "replica-3" / "data")
        load.await_more()
        replacing = beside.submit(replace, cluster, 3)
        while not replacing.done() and cluster.layout.last_replica == 3:
            time.sleep(0.01)
        # Use the driver directly: two concurrent commands would both write the cluster's directory.
        driver, other = cluster._driver, cluster.layout.replica(2)
        driver.kill(folder, other)
        driver.start(folder, cluster.layout, other)
        new = replacing.result()
        load.await_more()
        assert "there are 4" in synod(folder, "member", "add")
        load.await_more()
        assert "there are 3" in synod(folder, "member", "remove", "1")
        load.await_more()
    cluster = Cluster.open(folder)
    assert [entry.replica for entry in cluster.layout.replicas] == [2, new, new + 1]
    load.check(cluster.endpoints)
