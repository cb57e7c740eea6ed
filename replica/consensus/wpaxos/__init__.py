"""WPaxos: each key has its own owner, ballot and log, and migrates to the zone that uses it.

**References.** Ailijiang, Charapko, Demirbas, Kosar, *WPaxos: Wide Area Network Flexible Consensus* (IEEE TPDS 2020,
online 2019). The quorums are those of Howard, Malkhi, Spiegelman, *Flexible Paxos* (OPODIS 2016), on a grid of zones.

**Roles.** Every replica may own objects, is an acceptor for all owners, and learns every decision. An *object* is a
key. The replica named by its highest promised ballot owns it, or is about to. Clients use the nearest replica. A
command on an object that is owned elsewhere is *forwarded* to the owner; since all replicas deliver everything, the
client's replica gets the result by delivering it.

**Quorums.** There are `Z` zones of `l` replicas each; a member's zone defaults to its region.

    phase 1    l - f_n replicas in each of Z - f_z zones
    phase 2    f_n + 1 replicas in each of f_z + 1 zones
    requires   l >= 2 f_n + 1 and Z >= 2 f_z + 1

The two share a zone because `(Z - f_z) + (f_z + 1) > Z`, and intersect in it because `(l - f_n) + (f_n + 1) > l`. The
constructed system is also checked for disjoint quorums. Quorums are predicates over the replicas that have replied.
Their members are never chosen in advance, which is where the paper's set-builder definitions can go wrong. By default
`f_z = 1` with three or more zones. The protocol stays available with `f_z` zones down and `f_n` replicas down in each
of the others. Beyond that, owners that reach a phase-2 quorum can still write, but objects cannot be stolen.

**Flow.**

1. *Claim* (phase 1, `stealing`). A replica claims a requested object that has no owner, or whose owner offers it or is
   suspected. It durably creates a ballot and asks all replicas to promise. It proposes nothing until it has delivered
   as far as every member of its quorum.
2. *Replicate* (phase 2, `replication`). The owner assigns positions to commands, and all replicas persist them and
   vote. A phase-2 quorum near the owner decides, and the owner announces the decision. A window of positions is
   pipelined. In the common case, the proposals of one message are processed as one (`bundles`).
3. *Offer* (`policies`). The owner tracks the zones that access its objects, and offers an object to a replica that uses
   it more. It keeps serving until the object is claimed. A cooldown follows each move.
4. *Relay.* A replica that reaches neither the owner nor a phase-1 quorum relays commands to a replica whose heartbeats
   show that it does, and offers that replica its own stuck claims and objects. If there is none, it rejects commands so
   that clients do not wait.
5. *Catch up* (`catchup`). A lagging replica compares positions with its peers and fetches the current *image* of each
   object, including its sessions. The object's earlier log is not needed.

**Invariants.**

- A ballot is created once: it is durable as its replica's own promise before it is sent.
- A decision at a position of an object is final. A claimant's quorum intersects every quorum that may have decided, and
  each member reports what it accepted or, if it has delivered the position, that the claimant is behind.
- An owner proposes one value per position and ballot. After a restart it owns nothing and must claim again.
- An announcement "decided up to" applies only to values accepted at that same ballot.
- All replicas deliver a key's commands in the same order. The sessions that make commands exactly-once are in the key's
  record and move with it, so a command that is forwarded and decided twice is executed once.

**Durability.** A promise is durable before `Prepare` or `Promised` is sent, a vote before `Accepted` is sent or the
owner counts its own, and an image before it is installed. The decided position is written with the next vote, or when
the object is idle. It only saves claims after a restart, and is not needed for safety.

**Reconfiguration** uses `replica.consensus.handover` to carry over the objects and their accepted values (`handover`).
Ownership does not carry over, so objects are claimed again on demand.

**Limits.** Nothing spans two objects: no transactions, no order between keys and no global revision. Reads are commands
in the object's log.
"""

from .options import WPaxosOptions
from .protocol import WPaxos
from .specification import CAPABILITIES, PROTOCOL

__all__ = ["CAPABILITIES", "PROTOCOL", "WPaxos", "WPaxosOptions"]
