"""Removes the temporary clusters of processes that died before they could do so (see `deploy.local_cluster.claims`)."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from deploy.drivers import find_driver
from deploy.local_cluster.claims import ClaimRecord, abandoned_claims
from deploy.local_cluster.directory import ClusterError, cluster_errors


def remove_leftovers() -> Iterator[str]:
    """Remove the processes, containers, networks and volumes of abandoned clusters. Yield a message for each."""
    for path, record in abandoned_claims():
        name = f"cluster {record.layout.cluster[:8]} ({record.layout.driver}), which an earlier run left behind"
        try:
            _remove(record)
            path.unlink()
        except (ClusterError, OSError) as error:
            yield f"cannot remove {name}: {error}. The next run tries again, unless you delete {path}"
        else:
            yield f"removed {name}"


def _remove(record: ClaimRecord) -> None:
    directory, layout = Path(record.directory), record.layout
    with cluster_errors():
        driver = find_driver(layout.driver)
        for replica in layout.replicas:
            if replica.process:
                driver.stop(directory, replica, 0.0)
        driver.release(directory, layout, wipe=True)
