"""The protocol driver and the scheduler: they run a consensus protocol on behalf of the node and the simulator.

The package is pure. It has no clock, randomness, I/O or threads, and imports only `replica.consensus` and msgspec.
"""
