"""Dynamo: a register a key that is always writable, and whose replicas agree in the end.

Theory of operation
-------------------
**Reference.** DeCandia et al., *Dynamo: Amazon's Highly Available Key-value Store* (SOSP 2007).

**It is not linearizable.** A read may miss what was acknowledged before, and of two writes on both sides of a partition
one is lost, although both were acknowledged. What it promises is less: once the network is whole and nobody writes, all
replicas hold the same, and an acknowledged write is among that unless another replaced it.

**Roles.** Every key has *homes*: ``n`` replicas, all of them by default. Any replica takes commands on.

    write   stamp it above what is held here, have the homes store it; answer when ``w`` replicas have it on disk
    read    ask ``r`` homes; the highest stamp wins

With ``r + w`` above ``n`` a read meets the last acknowledged write as long as homes are up. With the default of one and
one, a home answers reads without asking anybody, and writes after its own sync.

**Which write wins.** The one with the higher stamp: (counter, writer, request). The counter lies above that of the
record which the writer held, so a write replaces whatever its replica knew of; who is no home of the key asks ``r``
homes first. Stamps are unique: a request has a number that no other life of its replica uses. The paper keeps rivals
beside each other for the client to merge; the store has one value a key, so the last writer wins. A client that turns
to another replica, which has not heard of its last write, may lose the next one to that.

**How replicas come to agree.**

- *Hinted hand-off* (`handover`). What a home has not confirmed is sent again once that home is heard of. If too few
  homes answer, other replicas keep the record for them, hand it over later and forget it.
- *Read repair.* Who answered a read with an older record is sent the one that won.
- *Anti-entropy* (`exchange`). All the time each replica compares what it holds with one other after the other.

**Durable before sent.** "Stored" leaves when the record is on disk. A home has a write on its own disk before it sends
it to others or answers it: so after a crash it goes on above all the stamps that it gave, and what it acknowledged is
replaced by nothing older. With ``w`` above 1 that is two syncs in a row.

**Members** change by `replica.consensus.handover`, as those of ABD do; `present` says what differs. For that a
majority has to be up, and for a moment nothing is written. Whoever leaves hands over what it alone has, if it is there.

**What it can't do.** Everything that depends on what is there: conditions, additions, transactions. Take a write back:
one of unknown outcome may surface later, and a repeated one gets a new stamp, so clients never repeat any. A lost disk
takes along what was stored there alone: raise ``w``, which is 1 by default.

**The files.** `messages`, `options`, `homes`, `handover`, `exchange`, `present`, `protocol`, `specification`;
registers, what is under way, and most messages are those of `replica.consensus.abd`. `planted` is for tests."""

from .options import DynamoOptions
from .specification import PROTOCOL

__all__ = ["PROTOCOL", "DynamoOptions"]
