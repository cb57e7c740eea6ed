"""Mencius: a total order with a rotating leader, in which each replica leads its own share of the slots.

**Reference.** Mao, Junqueira, Marzullo, *Mencius: Building Efficient Replicated State Machines for WANs* (OSDI 2008).

**Idea.** The order is divided into *rounds*, in each of which every replica has one turn. A replica proposes its own
clients' commands in its turn, and all replicas deliver round by round. Clients use the nearest replica, and the
leader's work is shared.

**Structure.** Each replica is the home (preferred leader) of one MultiPaxos log. A slot of that log is the replica's
turn in its next round. The logs are merged round-robin.

**Skips.** An idle replica would block delivery, so when it sees a proposal in a later round it proposes to skip its
turns up to there. A skip is decided and made durable like any other value. It is never inferred, since after a broken
connection two replicas could infer different things.

The votes on a skip also go to the replicas whose commands wait for it, if these are at most two. So an idle cluster
decides in one round trip with three replicas, and in one and a half with more.

**Replica failure.** Another replica is elected for the failed one's log, completes its proposals, and skips from then
on. Nothing is delivered in the meantime: Mencius runs at the pace of its slowest replica. A returning replica gets its
log back. Its clients retry lost commands, which sessions make safe. A voter that no longer reaches some of the leaders
polls the other followers for those logs, so each write then takes a few heartbeats longer.

**Positions.** Only turns with commands get a position. A snapshot's metadata records each log's slot and round, and
merging resumes from there after a restart or a snapshot installation.

**Reconfiguration** ends the epoch with a seal command in one of the logs.

**Limits.** Nothing is delivered while a replica is suspected but not yet replaced. Reads are ordered like writes.
"""

from .options import MenciusOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "MenciusOptions"]
