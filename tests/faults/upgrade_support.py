"""The helpers that `test_upgrade` shares with other tests."""

from __future__ import annotations

import time
from collections.abc import Callable

from deploy import Cluster
from deploy.administration import admin
from replica.storage.data_directory import read_identity
from replica.verification import Verdict, check

from .kill_keyed_support import Load

WORKERS = 4


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def formats(cluster: Cluster) -> set[int]:
    """Return the format versions of the data directories."""
    return {
        read_identity(cluster.folder / f"replica-{each.replica}" / "data").format for each in cluster.layout.replicas
    }


def levels(cluster: Cluster) -> set[int]:
    return {admin.status(endpoint).feature_level for endpoint in cluster.endpoints}


def assert_linearizable(load: Load) -> None:
    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation
    assert not load.torn
