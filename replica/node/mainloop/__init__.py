"""The replica's main loop: steps the protocol, commits its writes, applies decided commands and answers clients.

An iteration is one synchronous call, so nothing interleaves with it. `MainLoop` runs these phases:

1. Take peer messages, client commands and control events from the `Inbox`, and new reads from `ReadGrants`. The batch
   is bounded by events, by operations and by the duration of earlier iterations; the rest waits.
2. Read the clock and step the protocol driver.
3. Send the messages that do not depend on the disk. They reach the sockets before the commit starts, so that leader and
   followers sync in parallel.
4. Commit the iteration's writes to the log as one group: inline as the next event loop callback, or on the writer
   thread while iterations continue.
5. When the group is durable, call `ProtocolDriver.durable`, which releases the dependent messages and may produce more
   effects.
6. Apply decided commands, return their results, and answer the reads whose log position has been applied (`Applier`).
   Applying is sliced (`replica.node.slices`): work beyond the budget continues in the next event loop iteration, while
   the protocol keeps stepping. Later commands and linearizable reads wait for it.
7. After the responses are sent, flush the state machine's deferred work.

If a local client waits for results, phase 6 precedes phase 4, so that the client works while the disk does. A replica
that only votes sends its vote first, and defers applying by a few milliseconds, which gives larger batches.

An iteration is scheduled with ``call_soon`` as soon as input arrives. Input that arrives together is batched, and a
single request never lingers.

Snapshots, state transfer and epoch changes run outside the loop (`replica.node.persistence`, `replica.node.cluster`).
They pause it with `MainLoop.quiesced`, which waits until no write group is in flight.
"""
