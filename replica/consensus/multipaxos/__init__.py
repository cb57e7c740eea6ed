"""MultiPaxos and Flexible Paxos (FPaxos): one leader at a time orders all commands in a replicated log.

**References.** Lamport, *Paxos Made Simple* (2001); Chandra, Griesemer, Redstone, *Paxos Made Live* (2007); van Renesse
and Altinbuken, *Paxos Made Moderately Complex* (2015); Howard, Malkhi, Spiegelman, *Flexible Paxos* (2016). ReadIndex,
PreVote, CheckQuorum and TimeoutNow are adapted from Ongaro's thesis (2014).

**Roles.** Every replica is an acceptor and a learner. Several may believe that they lead, but at most one makes
progress. A replica is in one of five states: follower, pre-voting, preparing (phase 1), recovering (fetching what its
quorum knows to be decided) or leading.

**Quorums.** Any system in which every phase-1 quorum intersects every phase-2 quorum: majorities in `multipaxos`,
counted or grid quorums in `fpaxos`. PreVote and phase 1 need a phase-1 quorum; decisions and CheckQuorum need a phase-2
quorum. A read needs acknowledgements that intersect every phase-1 quorum.

**Normal operation.** The leader of ballot *b* batches commands into slots and sends `Accept(b, slot, values, commit)`.
A follower that has promised no higher ballot votes, and replies `Accepted(b, slots)` once the votes are durable. The
leader counts its own vote once that is durable. A phase-2 quorum of votes *at b* decides a slot. The commit index is
piggybacked on the next `Accept`, or sent alone after a few milliseconds. A command takes one round trip, and many slots
can be in flight.

**Leader change.** After an election timeout a follower runs a PreVote, then sends `Prepare(b', first undecided slot)`.
Each `Promised` reply has the acceptor's decided prefix and all its votes beyond it. The new leader fetches the longest
decided prefix, proposes the highest-ballot vote of each later slot again, and fills gaps with no-ops.

**Invariants.**

1. A ballot has one owner, which reserves it durably before use. A leader proposes one value per slot and ballot.
2. An acceptor accepts nothing below its promise. It never forgets a promise or a vote, except votes in slots that a
   durable snapshot covers.
3. A value is proposed at *b* only if no other value can have been decided in that slot below *b*. A leader never
   proposes in a slot that a member of its phase-1 quorum knows to be decided: it fetches the value or a snapshot.
4. A commit index from the leader of *b* says nothing about votes at other ballots.
5. Slots are delivered in order, exactly once, and only after the local record is durable.
6. Nothing is delivered at or after a *seal*, the entry that ends an epoch.

**Durability.** A promise is durable before `Promised` is sent, and the candidate's own before `Prepare`. Votes are
durable before `Accepted` is sent, and before the leader counts its own. `Accept`, heartbeats, commits and PreVotes wait
for no write. The decided index is persisted along with other writes and may lag, since it is not a vote.

**Reads** use ReadIndex at the leader, which a follower asks for the index. A read can also be an ordinary command.

**Reconfiguration** decides a seal in the log, which ends the epoch.

**Limits.**

- Deciding needs a phase-2 quorum, and electing a phase-1 quorum.
- A replica that loses its disk must not rejoin as its former self. A new disk is admitted as a new voter (see
  `Context.voting`).
- Progress is not guaranteed while message delays exceed the election timeout.
- A command in flight when its leader is deposed may be decided later or never. Its outcome is reported as unknown, and
  sessions make the retry safe.
"""

from .options import FPaxosOptions, MultiPaxosOptions
from .specification import FPAXOS, PROTOCOL

__all__ = ["FPAXOS", "PROTOCOL", "FPaxosOptions", "MultiPaxosOptions"]
