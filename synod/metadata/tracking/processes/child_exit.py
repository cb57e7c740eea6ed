"""The exit of a ``multiprocessing`` child, which may run no ``atexit`` handler, and never reports its exception."""

from __future__ import annotations

import functools
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

from synod.metadata.tracking.processes.open_runs import OPEN_RUNS
from synod.metadata.tracking.processes.uncaught import LAST_STATEMENT

_AFTER_OWN_CHILDREN: Final = -100
"""A finalizer with a negative priority runs once the process has joined its children, which may log to its runs."""

_ERROR_WRAPPERS: Final = {
    "multiprocessing.pool": "ExceptionWithTraceback",
    "concurrent.futures.process": "_ExceptionWithTraceback",
    "loky.process_executor": "_ExceptionWithTraceback",
    "joblib.externals.loky.process_executor": "_ExceptionWithTraceback",
}
"""By module, the class in which a pool's worker wraps a task's exception to send it to the parent."""


def at_child_exit(finish: Callable[[], None]) -> Callable[[], None]:
    """Call ``finish`` when this process ends, if it is such a child, and in no fork of it. Returns the undo.

    A pool's worker catches its tasks' exceptions, so its exit says nothing about them. It reports each to `OPEN_RUNS`.
    """
    module = sys.modules.get("multiprocessing.process")
    if module is None or module.parent_process() is None:
        return lambda: None
    from multiprocessing.util import Finalize

    for pool, name in _ERROR_WRAPPERS.items():
        if (wrapper := getattr(sys.modules.get(pool), name, None)) is not None:
            _report_task_errors(wrapper)

    def finalize() -> None:
        # Python 3.11 calls this while the child's exception propagates. On later ones, `ExitStatus` has seen that.
        LAST_STATEMENT.note_child_exit(sys.exception())
        # Python would join the threads only afterwards, and they may still be logging.
        threading._shutdown()  # type: ignore[attr-defined]
        finish()

    return Finalize(None, finalize, exitpriority=_AFTER_OWN_CHILDREN).cancel


@functools.cache  # once for each class
def _report_task_errors(wrapper: Any) -> None:
    """Observe the construction of a wrapper. No pool has a hook for a failed task, and tracing would slow the task."""
    original = wrapper.__init__

    @functools.wraps(original)
    def init_observed(self: object, exc: BaseException, *args: Any, **kwargs: Any) -> None:
        original(self, exc, *args, **kwargs)
        if threading.current_thread() is threading.main_thread():  # joblib wraps its threads' exceptions too
            OPEN_RUNS.note_task_error(exc)

    wrapper.__init__ = init_observed
