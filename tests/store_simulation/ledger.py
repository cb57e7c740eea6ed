"""The changes that the replicas have applied: the reference for everything that clients were told.

Each response names its revision, so linearizability needs no search. A response must match the ledger at that
revision, and must not be older than `Ledger.acknowledged` was when its request began.
"""

from collections import defaultdict
from itertools import groupby
from operator import itemgetter

from replica.kv.history import History
from replica.node.mainloop.applier import Applier

from .world.scheduler import SCHEDULER


class Ledger:
    """Reads a replica's history only before a compaction and at the end, because reading warms its caches."""

    def __init__(self):
        self.changes = [[]]
        """By revision, the items that it wrote. A deletion has version 0."""
        self.versions = defaultdict(list)
        self.applied_at = [0.0]
        """By revision, when the first replica applied it."""
        self.acknowledged = 0
        """The newest revision that a client has seen in a linearizable response."""
        self.compacted = 0

    def observe_replicas(self):
        compact, end_position = History.compact, Applier.end_position

        def merge_and_compact(history, revision):
            self.merge(history)
            self.compacted = max(self.compacted, revision)
            compact(history, revision)

        def time_position(applier, deliver):
            while len(self.applied_at) <= applier.state.machine.revision:
                self.applied_at.append(SCHEDULER.now)
            return end_position(applier, deliver)

        History.compact, Applier.end_position = merge_and_compact, time_position

    def merge(self, history):
        """Add the revisions that are new, and check that the replica agrees on the others."""
        for revision, writes in groupby(list(history.changes(history.compacted)), itemgetter(0)):
            items = [history.written(key, revision) for _, key in writes]
            if revision == len(self.changes):
                self.changes.append(items)
                for item in items:
                    self.versions[item.key].append(item)
            elif items != self.changes[revision]:
                SCHEDULER.fail("durability", f"revision {revision}: {self.changes[revision]!s:.200} or {items!s:.200}")

    def acknowledge(self, revision):
        self.acknowledged = max(self.acknowledged, revision)

    def items(self, prefix, first=0, last=None):
        """Return the changes under ``prefix`` from revision ``first`` through ``last``."""
        revisions = self.changes[first : None if last is None else last + 1]
        return [item for items in revisions for item in items if item.key.startswith(prefix)]

    def range(self, prefix, revision):
        """Return the items under ``prefix`` that a read at ``revision`` must find."""
        return [item for key in self.versions if key.startswith(prefix) and (item := self.get(key, revision))]

    def get(self, key, revision):
        """Return the item that a read at ``revision`` must find, or None."""
        for item in reversed(self.versions[key]):
            if item.mod_revision <= revision:
                return item if item.version else None
        return None
