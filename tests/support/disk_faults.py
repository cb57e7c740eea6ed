"""Process clusters whose disks can be hung or slowed down."""

from contextlib import contextmanager

import pytest

from deploy import Cluster
from deploy.emulation import disk_faults


def require_disk_faults():
    """Skip the test on a machine that cannot intercept syncs."""
    if reason := disk_faults.unsupported_reason():
        pytest.skip(reason)


@contextmanager
def cluster_with_disk_faults(directory, *, sync_delay_s=0.0, **settings):
    """Yield a running cluster that offers ``hang_disk``, ``slow_disk`` and ``heal_disk``.

    Every disk starts with ``sync_delay_s``. ``settings`` are the arguments of `Cluster.create`.
    """
    require_disk_faults()
    cluster = Cluster.create(directory, base_port=0, disk_faults=True, **settings)
    try:
        for replica in cluster.layout.replicas:
            cluster.slow_disk(replica.replica, sync_delay_s)
        cluster.up(timeout_s=180)
        yield cluster
    finally:
        for replica in cluster.layout.replicas:
            cluster.heal_disk(replica.replica)
        cluster.down()
