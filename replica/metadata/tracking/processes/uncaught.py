"""The uncaught exception of a process's last statement, which decides how a run ends at exit.

An interactive session survives exceptions, and ``sys.last_value`` outlives later statements. There the statements are
followed: IPython's cells by its events, and those of Python's own prompt by an audit hook.

Python reports no uncaught `SystemExit`, and tells ``atexit`` handlers no status. From Python 3.12 on,
``sys.monitoring`` shows the exception as it leaves the main thread's outermost frame.
"""

from __future__ import annotations

import atexit
import re
import sys
import threading
from types import CodeType
from typing import Any, Final

_PROMPT_FILES: Final = ("<stdin", "<python-input", "<console>")
_EXIT_NAMES: Final = frozenset({"exit", "quit", "sys"})
_EMPTY_OR_EXIT: Final = re.compile(r"(?:(?:exit|quit)(?:\(.*\))?)?")
_UNRESERVED_TOOL_IDS: Final = (4, 3)


class LastStatement:
    """Tracks whether the last statement raised. An empty one, or one that only leaves the session, does not count."""

    def __init__(self) -> None:
        self._shell: Any = None
        self._cell: Any = None
        """IPython's result of the last cell."""
        self._earlier_error: BaseException | None = None
        self._hooked = self._monitoring = False
        self._exit: SystemExit | None = None

    def track(self) -> None:
        """Start tracking, and disregard the exceptions so far."""
        self._earlier_error, self._cell = _last_reported(), None
        if not self._monitoring:
            self._monitor_exit()
        shell = ipython_shell()
        if shell is not None:
            if shell is not self._shell:
                self._shell = shell
                shell.events.register("post_run_cell", self._after_cell)
        elif (hasattr(sys, "ps1") or sys.flags.inspect) and not self._hooked:
            self._hooked = True
            sys.addaudithook(self._audit)

    def error(self) -> BaseException | None:
        """Return the exception of the last statement, or None."""
        if self._exit is not None and self._exit.code not in (None, 0):
            return self._exit
        reported = _last_reported()
        if reported is not self._earlier_error:
            return reported
        return None if self._cell is None else self._cell.error_before_exec or self._cell.error_in_exec

    def _monitor_exit(self) -> None:
        self._monitoring = True
        if (monitoring := getattr(sys, "monitoring", None)) is None:
            return
        if free := [tool for tool in _UNRESERVED_TOOL_IDS if monitoring.get_tool(tool) is None]:
            monitoring.use_tool_id(tool := free[0], "synod")
            monitoring.register_callback(tool, monitoring.events.PY_UNWIND, self._on_unwind)
            monitoring.set_events(tool, monitoring.events.PY_UNWIND)
            atexit.register(monitoring.set_events, tool, 0)  # the callback needs this module's globals

    def _on_unwind(self, _code: CodeType, _offset: int, error: BaseException) -> None:
        if isinstance(error, SystemExit) and sys._getframe(1).f_back is None:  # noqa: SIM102 - the common case first
            if threading.get_ident() == threading.main_thread().ident:
                self._exit = error

    def _after_cell(self, result: Any) -> None:
        if result is None or _EMPTY_OR_EXIT.fullmatch(result.info.raw_cell.strip()):
            return
        self._earlier_error = _last_reported()
        # An editor runs cells of its own, such as for its list of variables, and keeps them out of the history.
        if result.info.store_history or self._cell is None or not self._cell.info.store_history:
            self._cell = result

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "exec" and isinstance(code := arguments[0], CodeType):
            empty_or_exit = _EXIT_NAMES.issuperset(code.co_names) and (code.co_names or code.co_consts == (None,))
            if code.co_filename.startswith(_PROMPT_FILES) and not empty_or_exit:
                self._earlier_error = _last_reported()


def ipython_shell() -> Any:
    """Return the shell of an IPython session or a notebook, or None. Imports nothing."""
    return getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()


def _last_reported() -> BaseException | None:
    return getattr(sys, "last_value", None)


LAST_STATEMENT: Final = LastStatement()
