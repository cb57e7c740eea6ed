"""Dynamo: one always-writable, eventually consistent register per key.

**Reference.** DeCandia et al., *Dynamo: Amazon's Highly Available Key-value Store* (SOSP 2007).

**It is not linearizable.** A read may miss an acknowledged write, and of two acknowledged writes on different sides of
a partition, one is lost. It guarantees convergence: once the network has healed and writes stop, all replicas hold the
same records, including every acknowledged write that no other write replaced.

**Roles.** Each key has `n` *home* replicas (its preference list), by default all members. Any replica coordinates
commands.

    write   choose a stamp above the local one and send to the homes; reply when w replicas have it on disk
    read    query r homes; the highest stamp wins

With `r + w > n`, a read sees the last acknowledged write as long as the homes are up. With the default `r = w = 1`, a
home answers reads locally, and writes after its own sync.

**Conflict resolution** is last-writer-wins by *stamp* (timestamp): (counter, writer, request). The counter exceeds that
of the writer's record, so a write replaces whatever its coordinator knew; a coordinator that is not a home queries `r`
homes first. Stamps are unique because a replica never reuses a request id, even after a restart. The paper keeps
concurrent versions for the client to merge, but this store has one value per key. A client that switches to a replica
that has not seen its last write may lose its next write to that one.

**Convergence.**

- *Hinted handoff* (`hinted_handoff`). A write that a home has not acknowledged is sent again when that home is
  reachable. If too few homes reply, other replicas store the record for them, hand it off later and delete it.
- *Read repair.* A replica that answered a read with an older record is sent the winning one.
- *Anti-entropy* (`anti_entropy`). Each replica continuously compares its records with one peer after another.

**Durability.** A store is acknowledged once the record is on disk. A home has a write on its own disk before it
replicates or acknowledges it. After a crash it therefore continues above every stamp that it issued, and no older write
replaces one that it acknowledged. With `w > 1` that takes two syncs in sequence.

**Reconfiguration** uses `replica.consensus.handover`, as in ABD; `quorums` describes the difference. It needs a
majority, and pauses writes briefly. A leaving member that is reachable hands over the records that only it has.

**Limits.** No operation can depend on the current value: no conditions, additions or transactions. A write with an
unknown outcome may surface later, and a retry would get a new stamp, so clients never retry writes. A lost disk loses
the writes that only it stored: raise `w`, which is 1 by default.

The register store, the operation table and most messages are those of `replica.consensus.abd`.
"""

from .options import DynamoOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "DynamoOptions"]
