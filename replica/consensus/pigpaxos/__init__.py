"""PigPaxos: MultiPaxos in which the leader communicates through a few relays instead of with every follower.

**Reference.** Charapko, Ailijiang, Demirbas, *PigPaxos: Devouring the Communication Bottlenecks in Distributed
Consensus* (SIGMOD 2021).

**Idea.** A MultiPaxos leader handles two messages per follower in every round. PigPaxos divides the followers into a
few groups, and for each round the leader picks a random *relay* in each group. The relay votes, forwards the round to
the rest of its group, and aggregates their votes into one reply. The leader then handles two messages per group,
however many followers there are.

**What is relayed.** Accepts, their votes, and commits. Heartbeats, phase 1, catch-up and reads are sent directly: they
are rare, and they keep the leader and its followers in contact while a relay is down.

**Safety.** The underlying protocol is unchanged MultiPaxos; only the routing differs. A relay lists the voters that it
reports. A vote is sent to the relay only once it is durable, and the relay includes its own only once that is durable,
so a relayed vote is as good as a direct one. A Nack goes directly to the leader.

**Liveness.** A relay waits `relay_timeout_s` for its group and then reports the votes it has; later ones are forwarded
at once. If a relay fails, the leader retransmits directly after `retransmit_s`, as MultiPaxos always does. A failed
relay therefore delays a round only if the other groups do not form a quorum, and only until it has been silent for
`election_timeout_min_s`. From then on the leader contacts it directly and leaves it out of its group.

**Limits.** Each round takes two more hops, so PigPaxos is slower than MultiPaxos unless the leader is the bottleneck.
"""

from .options import PigPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "PigPaxosOptions"]
