"""A replica in this process that a test backs up, and restores at the same address."""

from contextlib import contextmanager

from anyio.from_thread import start_blocking_portal

import synod
from replica.backup.online import take_backup
from replica.backup.restore import restore_replica
from replica.client import status
from tests.support.nodes import nodes
from tests.support.trainings import TIMEOUT_S


class RestorableStore:
    def __init__(self, portal, cluster):
        self._portal, self._cluster = portal, cluster
        self._clients = []
        self._backups = 0
        self.url = cluster.members[1][1]

    def connect(self, **options):
        self._clients.append(synod.connect(self.url, timeout_s=TIMEOUT_S, drain_s=0, **options))
        return self._clients[-1]

    def metadata(self):
        return synod.Metadata(self.connect())

    def back_up(self, **options):
        self._backups += 1
        path = self._cluster.root / f"{self._backups}.backup"
        take_backup(path, self.connect(**options))
        return path

    def stop(self):
        self._portal.call(self._cluster.stop)

    def restore(self, backup):
        self.stop()
        restore_replica(backup, self._cluster.config(1), replace=True)
        self._portal.call(self._cluster.start)
        self._portal.call(self._cluster.ready)

    def close(self):
        for client in self._clients:
            client.close()


@contextmanager
def restorable_store(root):
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(nodes(root, 1)) as cluster:
        portal.call(cluster.start)
        portal.call(cluster.ready)
        store = RestorableStore(portal, cluster)
        try:
            yield store
        finally:
            store.close()


def hide_restored_revision(patch):
    """Make this process receive each replica's status as release 0.11.0 reports it."""

    def from_last_release(endpoint, reply, convert=status._from_reply):
        reply.ClearField("restored_revision")
        return convert(endpoint, reply)

    patch.setattr(status, "_from_reply", from_last_release)
