"""SDPaxos: every replica replicates its own clients' commands, and one of them, the sequencer, says in which order.

Theory of operation
-------------------
**Reference.** Zhao, Zhang, Yang, Chen, Li, Dai, *SDPaxos: Building Efficient Semi-Decentralized Geo-replicated State
Machines* (SoCC 2018).

**Idea.** To replicate commands is much work, and to order them is little. So the first is shared by all replicas, and
the second is left to one. Conflicts cost nothing, since one replica orders everything; and clients are served by the
replica next to them.

**What it is made of.** There is a log of commands for each replica, its home (the paper's C-instances), and one log for
the order (the O-instances). Each is a MultiPaxos. An entry of the order says: next come the commands of that log, up to
that slot. `ordering` puts them together; `replica.consensus.composition.merged_logs` does the rest, as it does for
Mencius.

**Flow.** A replica has its command accepted in its log. As soon as the sequencer hears of that, and not when it is
decided, it gives the slot a place in the order. A command is delivered when both are decided.

    command   replica -> all: accept          all -> replica: accepted
    order                  sequencer -> all: accept          all -> sequencer: accepted    sequencer -> all: decided

**How long that takes.** One round trip at the sequencer. In clusters of up to three replicas one everywhere: the
sequencer tells the others when its own vote is on disk, and with that vote and one's own an order is decided (`votes`).
In larger ones it is two round trips at other replicas.

**When the sequencer is lost**, another is elected. It goes on behind the order that phase 1 of Paxos finds, and gives
places to all that it knows of and that has none. An entry names a slot up to which a log is ordered, so whatever is
ordered again changes nothing.

**When another replica is lost**, somebody else is elected for its log and finishes what was begun there. A slot may
have a place in the order and no trace of a command that could be found: whoever leads the log puts nothing in it, so
that nobody waits for it. Those who wait tell it, since it need not be in touch with the sequencer. A replica that comes
back is handed its log again.

**Members** change by a last word in one of the logs, where the order puts it (`replica.consensus.composition.sealing`).

**What it can't do.** Deliver anything while there is no sequencer, or while a replica is lost whose commands have
places and nobody is elected in its stead; serve reads without a place in the order.
"""

from .options import SdPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "SdPaxosOptions"]
