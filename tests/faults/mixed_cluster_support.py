"""Steps that make the replicas of two releases exchange snapshots."""

from deploy.administration import admin
from replica.client import connect
from replica.consensus.registry import find_protocol
from replica.kv.features import BASE_KEY_BYTES_MAX, BASE_VALUE_BYTES_MAX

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

    def assert_data_intact(self):
        with self.connect(1, 2, 3) as store:
            assert all(store.get(key).value == value for key, value in self.written.items())
            if self.capabilities.transactions:  # each page ends at a key of the old maximum length
                old = [item.key for item in store.range(prefix="old/")]
                assert old == sorted(key for key in self.written if key.startswith(b"old/"))
