"""Tests that kill each replica in turn under load, for protocols whose keys move between regions."""

from __future__ import annotations

from pathlib import Path

import pytest

from deploy import Cluster
from tests.support.marks import slow

from .keyed_members_support import Load, folder

__all__ = ["folder"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("protocol", ["vpaxos", slow("wankeeper")])
@pytest.mark.heavy
def test_killing_each_replica_in_turn_loses_no_write(folder: Path, protocol: str) -> None:
    cluster = Cluster.create(folder, protocol=protocol, base_port=0)
    cluster.up()
    with Load(cluster.endpoints) as load:
        load.await_more()
        for replica in (1, 2, 3):
            cluster.kill(replica)
            load.await_more()
            cluster.start(replica)
            load.await_more()
    load.check(cluster.endpoints)
