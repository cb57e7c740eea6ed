"""Mencius: the replicas take turns, each leading the slots that are its own.

Theory of operation
-------------------
**Reference.** Mao, Junqueira, Marzullo, *Mencius: Building Efficient Replicated State Machines for WANs* (OSDI 2008).

**Idea.** One order over all commands, and no single leader. Time is cut into *rounds*, and in each round every replica
has one turn. A replica proposes what its own clients ask for in its own turn, and everybody delivers round by round,
turn by turn. So clients are served by the replica next to them, and the leaders' work is shared.

**What it is made of.** Each replica is the *home* of a log, which it leads while it is up; the log is a MultiPaxos
(`replica.consensus.multipaxos`, held by `replica.consensus.composition.merged_logs`). A slot of it is that replica's
turn in the next round. `merging` puts the logs together.

**Skips.** A replica that has nothing to say would hold up everybody. So as soon as it hears of a proposal in a later
round it proposes to skip its own turns up to there. A skip is a value like any other: decided, durable, and never taken
for granted, since a connection that breaks would make two replicas believe different things.

**When a replica is lost**, another is elected for its log, as in any MultiPaxos, finishes what was begun there, and
skips
from then on. Until then nothing is delivered: Mencius goes at the pace of the slowest. A replica that comes back is
handed its log again. What it had proposed and lost its clients ask for anew, and sessions make that safe.

**Positions.** Only turns with commands count. Where each log stood at a position is known since the last snapshot; that
of the snapshot travels with it as its mark. After a restart, or with a snapshot of a peer's, the logs are merged again
from there.

**Members** change by a last word in one of the logs (`replica.consensus.composition.sealing`).

**What it can't do.** Go on while a replica is suspected but not yet replaced; serve reads without a place in the order.
"""

from .options import MenciusOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "MenciusOptions"]
