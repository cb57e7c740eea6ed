"""CASPaxos: one register per key, updated by change functions, without a log or a leader.

**Reference.** Rystsov, *CASPaxos: Replicated State Machines without logs* (2018, arXiv 1802.07000).

**Roles.** Every replica is an acceptor, with a register for each key, and the proposer for its own clients.

**Flow.** A command is a function of the record. To apply it, a proposer:

1. chooses a ballot above all that it has seen for the key, and asks all acceptors to *promise* to accept nothing below
   it and to report what they have accepted;
2. with promises from a majority, applies the command to the record with the highest ballot, and asks all acceptors to
   *accept* the result at its ballot. With votes from a majority the record is decided and the command is answered.

A proposer that meets a higher ballot retries above it after a randomised exponential backoff, which prevents livelock.
A replica that has just promised a rival's ballot lets the rival propose before it prepares. Commands on one key that
wait at a replica are batched into one record and one round.

**Reads** ask a majority what it has accepted. If all report the same ballot, the record is decided and the read takes
one round without a write. Otherwise the read runs both phases, with a function that changes nothing.

**Exactly-once.** The change function may run more than once, because the next proposer may or may not find a record
that a minority accepted. The record itself contains the client sessions and their results (`replica.kv.objects`), so a
proposer that finds its command already applied returns the original result.

**Invariants.** A ballot is used by one proposer for one record: it contains the replica's id and start count. Promises
and votes are durable before they are sent or counted, including the proposer's own. An acceptor accepts nothing below
its promise.

**Limits.** There is no order across keys, and so no multi-key transactions. Reconfiguration is not supported. A deleted
key leaves a tombstone for ever.
"""

from .options import CasPaxosOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "CasPaxosOptions"]
