"""The turn: one synchronous call that drives a protocol over disk, network, state and clients.

Nothing in it awaits, so nothing interleaves with it. `Loop` has each part do its work when it is due:

1. Take what is in the `Inbox` (what peers sent, what clients proposed, what operators want) and the reads that they ask
   for (`Grants`). Bounded by events, by operations and by the time that earlier turns took; what is left waits for the
   next turn.
2. Sample ``now``, step the coordinator.
3. Hand the messages that wait for nothing to the transport, and flush it: they are in the sockets before the disk is
   touched, so that leader and followers sync at the same time.
4. Commit the turn's group: inline, as the next callback of the event loop, or on the writer thread, while
   turns go on.
5. When the group is durable: `Coordinator.durable`, which releases the messages that waited and may ask for more.
6. Apply what was decided, hand each session its results, answer the reads whose frontier has been reached
   (`Outcomes`). Applying is sliced (`replica.node.slices`): what exceeds the budget continues in the next iteration of
   the event loop, and turns go on meanwhile. Later commands and linearizable reads wait for it.
7. When the answers are in the sockets, settle: do what applying has put off because no answer needed it.

Where somebody attached here waits for the results, step 6 comes before step 4: the client works on while the disk does.
On a replica that only votes, the vote comes first, and what nobody waits for is applied at leisure, a few milliseconds
later, and so in fewer and larger pieces.

A turn is scheduled with ``call_soon`` when something has arrived, so that whatever arrives together is digested
together and a single request waits for no company.

What is waited for elsewhere (snapshots, fetching them, changing the epoch) is in `replica.node.persistence`; it takes
hold of the loop with `Loop.at_rest`, which begins when no group is in flight.
"""
