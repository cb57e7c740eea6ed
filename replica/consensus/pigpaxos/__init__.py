"""PigPaxos: MultiPaxos whose leader talks to few relays instead of to everybody.

Theory of operation
-------------------
**Reference.** Charapko, Ailijiang, Demirbas, *PigPaxos: Devouring the Communication Bottlenecks in Distributed
Consensus* (SIGMOD 2021).

**Idea.** A leader's work grows with the number of messages that it sends and receives, which is twice the number of its
followers a round. Here the followers stand in a few groups. For each round the leader draws a *relay* from each group;
the relay votes, passes the round on to the rest of its group, gathers their votes, and answers for all of them at once.
The leader handles two messages a group, however many followers there are.

**What is relayed.** Accepts, their votes, and commits. Heartbeats, phase 1, catching up and reads go directly: they are
rare, and by them a leader and its followers know of each other even while a relay is down.

**Safety.** The protocol underneath is MultiPaxos, unchanged (`replica.consensus.multipaxos`); only the way of a message
differs. A relay names the voters whose votes it carries, and a vote reaches it, as it would reach the leader, when it
is durable; its own counts among them when its own disk has it. So to the leader a vote is the same vote. A refusal goes
straight to the leader.

**Progress.** A relay waits for its group for ``relay_timeout_s`` and then passes on what it has; what comes later it
passes on at once. What is lost with a relay that dies the leader repeats directly after ``retransmit_s``, as MultiPaxos
does anyhow. So a relay that is down delays a round only where the other groups do not make a quorum, and only until it
has been silent for ``election_timeout_min_s``: from then on it is spoken to directly, and its group does without it.

**What it can't do.** Be quicker than MultiPaxos where the leader has room: each round takes two more hops.

**The files.** `messages`, `options`, `groups` (who relays for whom), `relaying` (a relay's part), `protocol`,
`specification`; and `planted`, for tests.
"""

from .options import PigPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "PigPaxosOptions"]
