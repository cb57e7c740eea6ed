"""How the members of a protocol without one order are changed: who comes next, and how nothing is lost on the way.

A protocol with one log ends its epoch with a seal in that log, and one with a few of them by a last word in each
(`replica.consensus.composition.sealing`). EPaxos, WPaxos, ABD and Dynamo have no such place, so the seal is agreed on
beside them, and the epoch is brought to an end before the next one begins.

References: Lamport, "The Part-Time Parliament", 1998, for the decree; Lynch and Shvartsman, "RAMBO: A Reconfigurable
Atomic Memory Service for Dynamic Networks", DISC 2002, for memory whose members change; Lamport, Malkhi, Zhou,
"Vertical Paxos and Primary-Backup Replication", PODC 2009, for reading an old configuration before a new one is used.

Steps
-----
1. *Decree* (`decree`). The members of the epoch agree by single-decree Paxos, among majorities, on the next
   configuration. Nothing changes for clients until it is decided, and an attempt that fails leaves no trace. There is
   no leader and no message while nobody asks for a change.
2. *Freeze*. Whoever learns of the decree writes it down and from then on votes for nothing more in the epoch: it
   neither stores nor promises, and refuses what its clients ask for. The decree is durable before anybody is told what
   is held, so a replica that restarts is frozen still.
3. *Gather* (`inheritance`; EPaxos finishes what is under way instead, as `replica.consensus.epaxos.epoch_end` says). A
frozen replica copies what a
   phase-1 quorum of frozen members hold, itself among them, and keeps of each object the latest by the protocol's own
   order. Then it is *complete*, durably.
4. *Seal*. A replica leaves the epoch once enough of those who stay are complete: a phase-2 quorum of the old members or
   of the new ones, or all who stay. It takes its records along.
5. *Join*. Whoever enters an epoch without being complete (a newcomer; a member that slept through the change) copies
   what one complete member holds before it promises, votes or mints anything.

Where much has to be compared (ABD), copies are made before the freeze as well, while everybody is served. They count
for nothing by themselves: after the freeze each source tells what it has written since.

Why nothing is lost
-------------------
Let a write be acknowledged in epoch e. A phase-2 quorum of the epoch holds it,
each member since before it froze, for a frozen one accepts nothing. The phase-1 quorum from which a member gathers
meets that quorum in a member that was frozen when it was asked. So whoever is complete for e + 1 holds the write or
what the protocol orders after it. In e + 1 only complete members answer, so any quorum will do, whatever the sizes of
the old and the new ones. Copying from one complete member makes another: what it holds is as late for every object, and
stays so. By induction the same holds for all epochs before.

Gathering counts only members that were complete for e themselves, since the others may lack what was written before e.
Were anything copied before its holder is frozen, a quorum could form behind the copy's back; with fewer than a phase-1
quorum the write could lie where nobody looked. Both are among the planted mistakes that the simulator has to find.

What a crash does. Before the decree is decided: nothing, somebody asks again. After: the decree, the copies and the
mark of being complete are durable in this order, and a replica goes on from what it finds. It asks again for the rest.

Retries. What makes a command take effect once lies in the objects (WPaxos), and goes with them. What was under way when
the epoch ended has an unknown outcome, and clients ask again. ABD repeats no write: it lets those that are under way
end before it freezes, and refuses the others for certain.

Who slept through a change hears of the later epoch from any message of its members, as with every protocol. It takes
the new configuration to the records that it has, and joins as above.
"""

from .agreement import TIMER, ConfigurationAgreement
from .decree import Decree
from .transfer import HandoverState, StateHandover

__all__ = ["TIMER", "ConfigurationAgreement", "Decree", "HandoverState", "StateHandover"]
