"""The helpers that `test_mixed_cluster` shares with other tests."""

import pytest

from deploy import ClusterError
from deploy.administration import admin
from replica.client import TooLarge, connect
from replica.consensus.registry import find_protocol
from replica.kv.features import BASE_KEY_BYTES_MAX, BASE_VALUE_BYTES_MAX, SUPPORTED_LEVEL
from replica.kv.operations import KEY_BYTES_MAX, VALUE_BYTES_MAX
from tests.support.releases import using_release

NEW = {bytes(KEY_BYTES_MAX): b"long", b"large": bytes(VALUE_BYTES_MAX)}
BACKLOG_MIB = 12
"""More log than a leader retains before a snapshot."""


class Upgrade:
    """The blocking steps of the upgrade, which run in a thread next to the load."""

    def __init__(self, cluster, sources):
        self.cluster = cluster
        self.sources = sources
        self.capabilities = find_protocol(cluster.layout.protocol).capabilities
        self.written = {}

    def connect(self, *replicas):
        return connect(",".join(self.cluster.layout.replica(each).client for each in replicas), timeout_s=60)

    def levels(self):
        return [admin.status(endpoint).feature_level for endpoint in self.cluster.endpoints]

    def leave_behind(self, replica):
        """Stop a replica, and write so much that it can only catch up from a snapshot."""
        self.cluster.stop(replica)
        others = [each for each in (1, 2, 3) if each != replica]
        with self.connect(*others) as store:
            for number in range(BACKLOG_MIB):
                key = (b"old/%d/%02d" % (replica, number)).ljust(BASE_KEY_BYTES_MAX, b"\x00")
                self.written[key] = bytes([number]) * BASE_VALUE_BYTES_MAX
                store.put(key, self.written[key])
        for each in () if self.capabilities.registers else others:
            admin.take_snapshot(self.cluster.layout.replica(each).client)

    def catch_up(self, replica):
        self.cluster.start(replica)
        if self.capabilities.total_order:
            frontier = max(status.applied for status in self.cluster.wait_ready())
            admin.digest(self.cluster.layout.replica(replica).client, frontier, timeout_s=120)
            assert any("snapshot installed" in line for line in self.cluster.log_tail(replica, 200))

    def assert_new_limits_rejected(self):
        for replica in (1, 2, 3):
            with self.connect(replica) as store:
                for key, value in NEW.items():
                    with pytest.raises(TooLarge, match="finish the upgrade"):
                        store.put(key, value)

    def assert_data_intact(self):
        with self.connect(1, 2, 3) as store:
            assert all(store.get(key).value == value for key, value in self.written.items())
            if self.capabilities.transactions:  # each page ends at a key of the old maximum length
                old = [item.key for item in store.range(prefix="old/")]
                assert old == sorted(key for key in self.written if key.startswith(b"old/"))

    def run(self):
        self.leave_behind(1)
        self.catch_up(1)  # upgraded, from the snapshot of an old replica
        self.assert_new_limits_rejected()
        self.assert_data_intact()

        self.cluster.restart(2)
        self.leave_behind(3)
        with using_release(self.sources):
            self.catch_up(3)  # still old, from the snapshot of an upgraded replica
        assert self.levels() == [1, 1, 0]
        self.assert_new_limits_rejected()
        self.assert_data_intact()

        self.cluster.restart(3)
        while self.levels() != [SUPPORTED_LEVEL] * 3:
            self.cluster.wait_ready()
        with self.connect(1, 2, 3) as store:
            for key, value in NEW.items():
                store.put(key, value)
        self.written |= NEW
        self.assert_data_intact()

        if self.capabilities.reconfiguration:
            with using_release(self.sources), pytest.raises(ClusterError, match="replica 4 runs an earlier release"):
                self.cluster.add()
