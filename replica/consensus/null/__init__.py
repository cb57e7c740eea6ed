"""The null protocol: one replica without replication, as the upper bound for benchmarks.

**Purpose.** It measures the cost of the node, the disk and the client, and hence how much of another protocol's cost is
due to consensus.

**Roles and quorums.** There is a single member, which leads as soon as it may vote. Larger configurations are rejected.

**Normal operation.** The commands of a step are batched into the next slots. A slot is decided, and delivered, when its
record is durable. The log keeps whatever no durable snapshot covers, and a restart replays what the state lacks. A
record that became durable just before a crash is therefore delivered although no client got a reply, which is why the
outcome of an unanswered command is unknown.

**Invariants.** Slots are delivered in order, exactly once, and only after their record is durable. Nothing follows a
*seal*, the entry that ends an epoch. No slot is reused: the next one is after everything in the log and in the state.

**Reads** are granted at the delivered position, which covers every acknowledged write. They wait for a replay to
finish.

**Reconfiguration** decides a seal, so a store started with one replica can continue with more under another protocol.

**Limits.** It does not survive the loss of its disk.
"""

from .protocol import PROTOCOL, NullOptions

__all__ = ["PROTOCOL", "NullOptions"]
