"""Migration of keys and leases from etcd to Synod, and back.

A migration has five steps:

1. **Stage.** One revision of the source is copied to a temporary SQLite file (`staging`), so memory stays bounded and
   nothing that happens to the source afterwards can break the copy.
2. **Verify the read.** The staged keys are compared with the source, read in a different way (`Source.verify`).
3. **Check.** Every key and lease is checked against the limits of the target. Up to here, nothing is written.
4. **Write.** Into Synod by the replicated import of `replica.kv.importer`, which keeps revisions (`importer`); into a
   running etcd, or a protocol without a global revision, by plain puts, which cannot (`replay`). Both resume where an
   earlier attempt stopped.
5. **Verify the write.** The target is read back and compared with the staged keys. Only then does an import end.

Revisions are in etcd's numbering everywhere but in `synod`, which converts them.
"""

from .driver import abandon, migrate, move
from .etcd import Etcd
from .model import MigrationCounts, MigrationError, Report
from .snapshot import Snapshot
from .synod import Synod

__all__ = [
    "Etcd",
    "MigrationCounts",
    "MigrationError",
    "Report",
    "Snapshot",
    "Synod",
    "abandon",
    "migrate",
    "move",
]
