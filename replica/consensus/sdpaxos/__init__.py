"""SDPaxos: every replica replicates its own clients' commands, and one replica, the sequencer, orders them.

**Reference.** Zhao, Zhang, Yang, Chen, Li, Dai, *SDPaxos: Building Efficient Semi-Decentralized Geo-replicated State
Machines* (SoCC 2018).

**Idea.** Replicating commands is expensive and ordering them is cheap, so replication is spread over all replicas and
ordering is centralized. Conflicts cost nothing, and any replica takes commands. Synod's client nevertheless moves to
the sequencer, as to any leader, and stays elsewhere only if the sequencer has turned it away.

**Structure.** Each replica is the home (preferred leader) of one *command log*, the paper's C-instances. One further
*order log* holds the O-instances. Every log is a MultiPaxos. An order entry says that one command log comes next, up to
a given slot.

**Normal operation.** A replica proposes a command in its own log. The sequencer orders that slot as soon as it sees the
proposal, without waiting for the decision. The command is delivered when both are decided.

    command   replica -> all: accept          all -> replica: accepted
    order                  sequencer -> all: accept          all -> sequencer: accepted    sequencer -> all: decided

**Latency.** One round trip at the sequencer. With up to three replicas it is one round trip everywhere: the sequencer
announces when its own vote is durable, and together with the local vote that decides the order entry. In larger
clusters the other replicas need two.

**Sequencer failure.** A new sequencer is elected. It continues after the order recovered in phase 1, and orders every
known slot that has no position yet. Entries are idempotent, since each orders a log *up to* a slot.

**Replica failure.** Another replica is elected for the failed one's log and completes its proposals. If a slot was
ordered but no command can be recovered for it, the log's leader fills it with a no-op. Waiting replicas notify that
leader, since it may be out of contact with the sequencer. A returning replica gets its log back.

**Reconfiguration** uses a seal command in one of the logs, which takes effect at its position in the order.

**Limits.** Nothing is delivered while there is no sequencer, or while a failed replica has ordered slots and its log
has no new leader. Reads are ordered like writes.
"""

from .options import SdPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "SdPaxosOptions"]
