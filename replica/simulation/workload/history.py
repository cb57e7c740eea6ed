"""The record of one operation in a simulated client's history, and its possible outcomes."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.kv import operations as kv

OK: Final = "ok"
FAIL: Final = "fail"
UNKNOWN: Final = "unknown"
PENDING: Final = "pending"


class ClientOperation(msgspec.Struct):
    """One operation as its client observed it. Times are in seconds of simulation time."""

    client: int
    number: int
    operation: kv.AnyOperation
    invoked: float
    consistency: str
    """``log``, ``read-index`` or ``stale``."""
    session: int = 0
    sequence: int = 0
    completed: float | None = None
    outcome: str = PENDING
    result: kv.AnyResult | None = None
    replica: int = 0
    """The replica that answered."""
