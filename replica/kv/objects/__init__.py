"""State machines for protocols without a total order: per-object ordering, and registers.

They have the same operations and results as `replica.kv.machine`, but no store-wide revision. Each *key* has its own
revision, which counts its writes and deletions and never decreases. `create_revision`, `mod_revision`, ``if_revision``
and the revision of a single-key result refer to it. Multi-key results (`Ranged`, `Transacted`) have revision 0, and
their items have their keys' revisions. Operations that need a store-wide revision fail as ``unsupported``: historical
reads, compaction, `Unchanged`, range deletion and leases.

Sessions are stored with the keys (`replica.kv.objects.record`), so an object that migrates between replicas keeps its
exactly-once state.
"""

from .batch_split import BatchPart, split_batch
from .machine import ObjectDigest, ObjectMachine, object_digest_of
from .record import SESSIONS_PER_KEY_MAX
from .registers import AtomicRegisters, PlainRegisters, RegisterMachine
from .supported_operations import SupportedOperations

__all__ = [
    "SESSIONS_PER_KEY_MAX",
    "AtomicRegisters",
    "BatchPart",
    "ObjectDigest",
    "ObjectMachine",
    "PlainRegisters",
    "RegisterMachine",
    "SupportedOperations",
    "object_digest_of",
    "split_batch",
]
