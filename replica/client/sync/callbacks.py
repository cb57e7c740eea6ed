"""Runs the ``on_lost`` callback of a blocking lease on a thread of its own, where it may call the store."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable

from replica.client.arguments import as_callable
from replica.client.errors import LeaseLost

logger = logging.getLogger("replica.client")


class LossCallback:
    """Passed to `AsyncStore.lease` in place of the application's callback, which would block the event loop."""

    def __init__(self, callback: Callable[[LeaseLost], object]) -> None:
        self._callback = as_callable(callback, "on_lost")
        self._thread: threading.Thread | None = None

    def __call__(self, loss: LeaseLost) -> None:
        self._thread = threading.Thread(target=self._run, args=(loss,), name="synod-on-lost", daemon=True)
        self._thread.start()

    def _run(self, loss: LeaseLost) -> None:
        try:
            self._callback(loss)
        except Exception:
            logger.exception("the on_lost callback of a lease failed")

    def join(self, timeout_s: float | None) -> None:
        """Wait for the callback if it has started, so that a caller who learns of the loss also sees its effects."""
        thread = self._thread
        if thread is not None and thread.is_alive() and thread is not threading.current_thread():
            thread.join(timeout_s)
