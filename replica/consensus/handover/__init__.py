"""Reconfiguration and state handover for protocols that have no single log.

A protocol with one log ends its epoch with a final entry (the *seal*) in that log, and one with several logs with a
final entry in each (`replica.consensus.composition.sealing`). EPaxos, WPaxos, ABD and Dynamo have no such log. They
agree on the next configuration separately, and finish the epoch before the next one begins.

**References.** Lamport, *The Part-Time Parliament* (1998), for the decree; Lynch, Shvartsman, *RAMBO: A Reconfigurable
Atomic Memory Service for Dynamic Networks* (DISC 2002); Lamport, Malkhi, Zhou, *Vertical Paxos and Primary-Backup
Replication* (PODC 2009), for reading the old configuration before the new one is used.

**Steps.**

1. *Decree* (`decree`). The members agree on the next configuration by single-decree Paxos with majority quorums.
   Clients are unaffected until it is decided, and a failed attempt has no effect. There is no leader, and no message is
   sent until a change is requested.
2. *Freeze.* A replica that learns the decree persists it and stops voting in the epoch: it neither stores nor promises,
   and rejects client commands. The decree is durable before the replica reports its state, so it is still frozen after
   a restart.
3. *Collect* (`transfer`). A frozen replica copies the state of a phase-1 quorum of frozen members, itself included, and
   keeps the latest version of each object by the protocol's own order. It is then *complete*, and persists that. EPaxos
   finishes its open instances instead (`replica.consensus.epaxos.epoch_end`).
4. *Seal.* A replica leaves the epoch, keeping its records, once enough of the remaining members are complete: a phase-2
   quorum of the old or of the new configuration, or all that remain.
5. *Join.* A replica that enters an epoch without being complete (a new member, or one that missed the change) copies
   the state of one complete member before it promises, votes or creates a stamp or ballot.

Where there is much to compare (ABD), state is also *pre-copied* before the freeze, while clients are served. A pre-copy
does not make a replica complete: after the freeze, each source reports what it has written since.

**Why no write is lost.** Let a write be acknowledged in epoch e. A phase-2 quorum of e holds it, each member since
before it froze, because a frozen member accepts nothing. The phase-1 quorum from which a member collects intersects
that quorum in a member that was frozen when it replied. So a replica that is complete for e + 1 holds the write or a
later one. In e + 1 only complete members reply, so any quorum suffices, whatever the old and new quorum sizes. Copying
from one complete member makes a replica complete: that member is at least as recent for every object, and stays so. By
induction the same holds for all earlier epochs.

Collection counts only members that were complete for e, since the others may lack writes from before e. If state were
copied before its holder froze, a write quorum could form after the copy. With less than a phase-1 quorum, the copy
could miss every holder of the write. Both mistakes are planted bugs that the simulator must find.

**Crashes.** Before the decree is decided a crash has no effect, and the request is repeated. Afterwards the decree, the
copies and the completeness record become durable in that order; a restarted replica resumes from what it finds and
requests the rest.

**Retries.** In WPaxos, the sessions that make commands exactly-once are part of the objects and move with them.
Commands in flight when the epoch ends have an unknown outcome, and clients retry. ABD never retries a write: it lets
writes in flight finish before it freezes, and rejects the others before they have any effect.

A replica that missed a change learns of the later epoch from any message of its members, as in every protocol. It
applies the new configuration to the records that it has, and joins as above.
"""

from .agreement import TIMER, ConfigurationAgreement
from .decree import Decree
from .transfer import HandoverState, StateHandover

__all__ = ["TIMER", "ConfigurationAgreement", "Decree", "HandoverState", "StateHandover"]
