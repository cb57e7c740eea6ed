"""The replica's main loop: steps the protocol, commits its writes, applies decided commands and answers clients.

`replica.driver.scheduler` decides when each of these happens, for the node and the simulator alike. This package is its
asyncio host: `MainLoop` turns input and callbacks into the scheduler's events and executes its actions, and `Applier`
connects the queue of decisions to the state machine and the client sessions.

Snapshots, state transfer and epoch changes run outside the loop (`replica.node.persistence`, `replica.node.cluster`).
They pause it with `MainLoop.quiesced`, which waits until no write group is in flight.
"""
