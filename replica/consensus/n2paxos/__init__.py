"""N²Paxos: MultiPaxos in which every replica counts the votes, so that the client's nearest replica answers.

**References.** Lamport, *Paxos Made Simple* (2001), section 2.3, lets every acceptor inform every learner. The name is
from Ryabinin, Gotsman and Sutra, *SwiftPaxos* (NSDI 2024).

**Normal operation.** A follower forwards its clients' commands to the leader, which proposes them as in MultiPaxos.
Every acceptor sends its vote to all replicas, and so does the leader. A follower decides a slot once it has the votes
of a majority that includes the leader and itself. That takes three message delays from the follower instead of four.
With three replicas it takes two, and the followers do not need each other's votes. Lost votes are not repeated, because
the leader's commit follows anyway. Quorums, elections, catch-up and records are those of MultiPaxos.

**Invariants**, in addition to those of MultiPaxos:

1. Only durable votes count. `Accept` leaves before the leader's write is durable, so it is not the leader's vote.
2. The votes that decide a slot all have one ballot, the follower's own vote included.
3. A read index is the highest slot that the leader has *proposed*, because a follower may have acknowledged a write
   that the leader does not yet know to be decided.
4. Only the leader decides a seal.
5. A command without a session is decided at most once. It is forwarded in only one ballot, whose leader recognizes its
   retries. After a leader change or a snapshot, the follower rejects it with an unknown outcome.

**Reads** use ReadIndex at any replica. A read also waits for the writes that were in flight when it reached the leader.

**Leader change.** A follower keeps its clients' requests during an election, and passes them to the new leader. It
rejects them after two election timeouts without a leader, so that the clients try another replica.

**Limits.**

- With more than three replicas, a slot takes n² - 1 messages instead of 2(n - 1).
- A forwarded command of a session may be decided twice. The session makes its execution exactly-once.
- A client's write waits for the disks of its replica and, unless the commit comes first, of the leader.
"""

from .specification import PROTOCOL

__all__ = ["PROTOCOL"]
