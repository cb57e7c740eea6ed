"""CASPaxos: a register a key that is changed by functions of what it holds, without a log and without a leader.

Theory of operation
-------------------
**Reference.** Rystsov, *CASPaxos: Replicated State Machines without logs* (2018, arXiv 1802.07000).

**Roles.** Every replica holds a register for each key (acceptor), and carries out the commands of its own clients
(proposer). Nobody leads.

**Flow.** A command is a function of the record. To apply it a replica

1. chooses a ballot above all that it has seen for the key, and asks everybody to *promise* to accept nothing below it
   and to say what they have accepted;
2. with a majority's promises takes the record of the highest ballot, applies the command, and asks everybody to
   *accept* the new record at its ballot. With a majority's votes the record is decided, and the command answered.

Who meets a higher ballot tries again above it, after a pause that is drawn and grows, so that two do not keep each
other from working. A replica that has just promised another's ballot lets that one propose before it prepares itself.
Commands on one key that wait at a replica are applied together: one record, one round.

**Reads** ask a majority what it has accepted. If all name one ballot the record is decided, and answered after one
round without a write. Otherwise a read is a change that changes nothing.

**Once, however often tried.** The change function may run more than once: a record that was accepted by a few is found
by the next proposer, or not. What makes a command take effect once is in the record itself, with what was answered then
(`replica.kv.objects.record`). So whoever finds its command applied already answers what was answered then.

**Invariants.** A ballot is used by one proposer for one record: it carries the replica and its incarnation. A promise
and a vote are durable before anybody hears of them, the own ones included. An acceptor accepts nothing below its
promise.

**What it can't do.** Give an order over keys, so no transactions over several; hand over a log that it does not have,
so members are not changed. A deleted key leaves a record that says so, for ever."""

from .options import CasPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "CasPaxosOptions"]
