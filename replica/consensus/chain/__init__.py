"""Chain replication, and CRAQ: writes pass down a chain of replicas, and are decided when they reach its end.

Theory of operation
-------------------
**References.** van Renesse, Schneider, *Chain Replication for Supporting High Throughput and Availability* (OSDI 2004);
Terrace, Freedman, *Object Storage on CRAQ* (USENIX ATC 2009).

**Roles.** The members stand in a chain. The *head* gives each command a position. Every member writes what it gets
down, and passes it on when it is durable. What is durable at the *tail* is durable at all, and so decided; the tail
tells everybody. Any replica takes commands of clients on and passes them to the head. Those outside the chain learn
what is decided, and try to get back in.

**Orders.** Who stands in the chain is an *order*, with a number. Orders are decided by a master that is replicated
itself: a MultiPaxos among all members of the cluster (`master`). Every message carries the number of its order, and
nobody listens to another. So a tail that was cut off decides nothing that counts: its order has ended.

**Who is complete.** Everybody in an order holds all that was ever decided, and each member's log is the beginning of
that of the member before it. So no member ever has to take anything back, and that must stay so:

- A member that the master's leader does not reach is left out, as long as a majority stands in the chain. The others
  have all that it had. No order is shorter than a majority, so decided writes outlive the loss of any minority of
  disks, and among any majority there is somebody to copy from.
- A replica joins right behind the member that it has copied from, once it has exactly what this one holds. For that
  moment both *freeze*: in this order their logs stay as they are, and the member neither passes on nor decides anything
  any more, durably. So nothing can be decided that the newcomer lacks. If nothing comes of it, an order with the same
  members sets them free.
- When an order begins, each member passes on again what it doesn't know to be decided, and the tail decides what it
  holds.
- A snapshot names the order in which it was taken, and whoever installs it leaves any earlier one.

**A head that has just started** gives no position before its successor has answered that it holds no more than the
head. On a disk that went back it would give positions anew and take the tail's word that they are decided; and over a
detour it is answered even by who would refuse it.

**Broken links.** Between two replicas that don't hear each other, messages take a detour over a third (`links`). So the
chain works wherever the master does: while some replica reaches a majority.

**Reads.** In *chain* they take their place among the writes. In *CRAQ* any replica answers, from its own state: it asks
all who stand in the order how far it is decided. If each of them answers in that order, no later one had begun to
decide anything when the read arrived: its tail would be one of them, or one of them would have frozen, and neither
answers. Reads of one turn share the question.

**Durable before sent.** An entry, before it is passed on; being frozen, before anybody is told; an order, before its
tail decides in it and before the master's log may forget it.

**What it can't do.** Decide anything while a member is silent and not yet left out: every write waits for the slowest.
Change the members of the cluster.
"""

from .options import ChainOptions
from .specification import CRAQ, PROTOCOL

__all__ = ["CRAQ", "PROTOCOL", "ChainOptions"]
