"""ABD: one atomic register per key, without consensus or a leader.

**References.** Attiya, Bar-Noy, Dolev, *Sharing Memory Robustly in Message-Passing Systems* (JACM 1995); for multiple
writers, Lynch, Shvartsman, *Robust Emulation of Shared Memory Using Dynamic Quorum-Acknowledged Broadcasts* (FTCS
1997).

**Roles.** For each key, every replica stores a record and its *stamp* (timestamp): (counter, writer, incarnation). The
*incarnation* is the writer's start count. Any replica serves any client.

**Flow.**

    read    query a phase-1 quorum for (stamp, record); take the highest; write it back to a phase-2 quorum; reply
    write   query a phase-1 quorum for stamps; choose a higher stamp; store at a phase-2 quorum; reply

A read skips the write-back if the replicas that returned the highest stamp already form a phase-2 quorum. With
majorities, that means that the quorum was unanimous.

**Quorums.** `phase1` for queries and `phase2` for stores; each of the first intersects each of the second. The default
is majorities. A smaller `q1` makes reads cheaper and writes more expensive, and fewer reads can skip the write-back.
Every request goes to every replica. A replica that was in neither of the last two quorums and has no clients is a
non-quorum member (`spare`), and the protocol driver batches its messages.

**Invariants.**

- A stamp identifies one record for ever. Concurrent writes through one replica never share a stamp, because the replica
  remembers the highest counter that it has used on a key until all its writes of that key are done, including those
  still querying. Writes before and after a crash never do, because the stamp contains the incarnation.
- A replica's stamp for a key never decreases.
- Replies to queries and stores report only durable state: a reply, even the replica's own, waits until the write that
  it reports is on disk.
- Messages may be lost, duplicated or delayed. Replies carry a request id that no other incarnation of the replica uses,
  and are counted as sets of replicas. Unanswered requests are retransmitted.

**Limits.** A write overwrites the value without reading it, so operations that depend on the current value are
impossible: no compare-and-set, additions or transactions. A write with an unknown outcome may surface at any later
time. A retried write would get a new stamp and bring an old value back, so writes are *not exactly-once* and clients
never retry them.

**Reconfiguration** uses `replica.consensus.handover`: the registers of a quorum are merged by highest stamp and carried
into the next epoch. Stamps stay unique across epochs: a new counter exceeds every counter that was found, and the
writer of any other stamp holds that stamp itself.
"""

from .protocol import PROTOCOL, Abd

__all__ = ["PROTOCOL", "Abd"]
