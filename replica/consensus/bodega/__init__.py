"""Bodega: MultiPaxos with roster leases, so that every replica serves linearizable reads without a message.

**It assumes bounded clock drift, and its writes wait for every responder.** With clocks worse than `lease_drift`, a
read may be stale. A write takes the round trip to the farthest responder, and one that fails stalls all writes until
its lease has expired.

**Reference.** *Bodega* (arXiv 2509.07158), as specified by the TLA+ model in Summerset.

**Rules.** The *roster* is the leader and the *responders*: the followers that hold a lease from it.

1. Every voter requests leases on its promised ballot from all others. Requests are numbered. The holder counts a lease
   from when it asked, less the drift, and the grantor from when it granted, so the holder's ends first.
2. A grantor's votes at a higher ballot do not count until its earlier leases are released or have expired. A holder
   releases its leases when it promises a higher ballot. A restarted replica has forgotten its grants, so it
   revokes them all, and waits for each confirmation or for a whole lease.
3. A slot is decided when a majority *and every responder* have accepted it.
4. A replica reads locally while it holds leases from a majority that includes the leader. The leader's grant names its
   highest proposed slot, which covers whatever may be decided without the holder. The read waits for that slot.
5. The read also waits for every slot that the replica had accepted when the read arrived.
6. The leader stops renewing the lease of a responder that is late, and admits it again after a probation. Without
   leases, a read falls back to ReadIndex.

The seal of an epoch is a slot like any other, but is never applied. Once it is decided, every lease holder has accepted
it, so no lease serves a read after a membership change or a protocol switch.

**Differences from the model.** There, each roster has a ballot of its own. Here the leader's lease is indispensable, so
the leader changes the roster alone, without an election that would abort the writes in flight. Leases delay votes
instead of promises, so an election overlaps the wait for their expiry.

**Limits.** A read waits for accepted writes to *any* key, because its revision serves as a snapshot of other keys.
Under steady writes that costs a follower up to a round trip, or half of one with `vote_notices`.
"""

from .specification import PROTOCOL

__all__ = ["PROTOCOL"]
