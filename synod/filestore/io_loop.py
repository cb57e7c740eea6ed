"""Keeps fsspec's event loop running until all ``atexit`` handlers have run.

From release 2027.1, fsspec stops that loop in a handler of its own. Handlers run in the reverse order of their
registration, and fsspec is imported late. So the loop would stop before a run ends, or adlfs closes its clients.
"""

from __future__ import annotations

import atexit
from collections.abc import Callable
from functools import cache

import fsspec.asyn

from replica.client.sync.interpreter_exit import ExitHook


class _LateStop:
    """Takes over fsspec's handler."""

    def __init__(self, stop: Callable[[], None]) -> None:
        atexit.unregister(stop)
        self._stop = stop

    def close_at_exit(self) -> None:
        self._stop()


@cache
def _take_handler() -> _LateStop | None:
    stop = getattr(fsspec.asyn, "_stop_io_loop", None)
    return stop and _LateStop(stop)


def postpone_loop_stop() -> None:
    """Stop the loop only when this process closes its stores."""
    if handler := _take_handler():
        ExitHook.register(handler)
