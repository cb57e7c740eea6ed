"""Raft: a leader, elected for a term, replicates its log to the followers.

**References.** Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm* (2014). From Ongaro's
thesis, *Consensus: Bridging Theory and Practice* (2014): PreVote (9.6), CheckQuorum (6.2), ReadIndex and leases (6.4),
leadership transfer (3.10), pipelining and batching (10.2).

**Roles.** A replica is a follower, a pre-candidate, a candidate or the leader. There is at most one leader per term,
but leaders of different terms may coexist.

**Quorums.** Majorities, for both elections and commitment.

**Normal operation.** The leader of term *t* appends batches of commands to its log and sends
`Append(t, prev, entries, commit)` (AppendEntries). A follower whose log contains `prev` (index and term) appends the
missing entries and replies `Appended(t, index)` once they are durable. The leader counts its own log once that is
durable. An entry *of term t* stored on a majority is committed, along with all earlier ones. The commit index is
piggybacked on the next append, or sent alone after a few milliseconds. A command takes one round trip, and many appends
can be in flight.

A follower that lacks `prev` reports where its log diverges, skipping whole terms. The leader backs up to there, probes
with one append at a time until one matches, and then resumes pipelining.

**Leader change.** After an election timeout a follower runs a PreVote. If a majority would vote for it, it campaigns in
the next term. A new leader starts its term with a no-op, since it may commit only entries of its own term by counting
replicas.

**Invariants.**

1. A replica votes at most once per term, durably. Its term never decreases, even across restarts.
2. *Election safety and leader append-only*: a term has at most one leader, which never removes or replaces its entries.
3. *Log matching*: two logs with the same term at an index are identical up to that index.
4. *Leader completeness*: a leader has every entry committed in earlier terms, because a majority voted for it and no
   voter's log was more up to date (by last term, then by length).
5. Only entries of the leader's own term are committed by counting replicas (figure 8 of the paper).
6. A follower removes entries only where an append has a different term at their index. Committed entries never conflict
   with the leader of the follower's term.
7. A follower advances its commit index only as far as its log is known to match the leader's.
8. Entries are delivered in order, exactly once, and only after the local record is durable. Nothing is delivered at or
   after a *seal*, the entry that ends an epoch.

**Durability.** Term and vote are durable before any message that reveals them. Entries are durable before `Appended` is
sent, and before the leader counts its own. `Append`, heartbeats, commits and PreVotes wait for no new write. The commit
index is persisted along with other writes and may lag, since it is not a vote.

**Reads** use ReadIndex at the leader, after it has committed an entry of its own term. Lease reads depend on bounded
clock drift and are off unless `lease_s` is set. A follower asks the leader for the read index.

**Snapshots** record the term of their last entry and the term of the replica that took them.

**Reconfiguration** decides a seal that ends the epoch, as in MultiPaxos, instead of using Raft's own membership
changes. A seal needs a later entry of the leader's term only if it was inherited from an earlier term.

**Limits.**

- Committing and electing need a majority.
- A replica that loses its disk must not rejoin as its former self. A new disk is admitted as a new voter (see
  `Context.voting`); until then it is a learner whose acknowledgements do not count.
- If the only replica that reaches a majority has a stale log, no leader is elected. (MultiPaxos elects it, because its
  candidates fetch what they lack.)
- Progress is not guaranteed while message delays exceed the election timeout.
- A command in flight when its leader is deposed may be committed later or never. Its outcome is reported as unknown,
  and sessions make the retry safe.
"""

from .options import RaftOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "RaftOptions"]
