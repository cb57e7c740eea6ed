"""Consensus protocols as pure state machines: events in, effects out.

Nothing in this package does I/O, reads a clock, starts a thread or draws an unseeded random number. It imports only
msgspec and the standard library (never `time`, `random`, `asyncio`, `socket` or `threading`). The simulator, the node
and the unit tests drive the same code.
"""
