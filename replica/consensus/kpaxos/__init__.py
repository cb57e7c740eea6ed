"""KPaxos: keys are hash-partitioned into groups, each replicated by its own MultiPaxos.

**Reference.** The static partitioning to which Ailijiang, Charapko and Demirbas compare multi-leader protocols in
*Dissecting the Performance of Strongly-Consistent Replication Protocols* (SIGMOD 2019). Stores such as Spanner (Corbett
et al., OSDI 2012) are built this way.

**Roles.** Every replica is a member of every group. The groups' homes (preferred leaders) are assigned to the replicas
round-robin, which spreads the leader's work. Any other replica that is elected transfers leadership to the home once
that is up.

**Normal operation.** A command belongs to the group of its key's hash, which is fixed for an epoch. The client's
replica forwards it to the group's leader, and replies when it is delivered locally. Within a group the protocol is
MultiPaxos.

**Order.** Each group has its own order, and there is none between groups. Keys have their own revisions, and a
transaction touches one key.

**Snapshots and reconfiguration.** One snapshot covers all groups, and an epoch ends with a seal command in every group
(see `replica.consensus.logs`).

**Limits.** Keys do not move to where they are used, and commands are not ordered across groups.
"""

from .options import KPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "KPaxosOptions"]
