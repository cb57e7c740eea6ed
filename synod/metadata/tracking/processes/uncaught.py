"""The uncaught exception of a process's last statement, which decides how a run ends at exit.

An interactive session survives exceptions, and ``sys.last_value`` outlives later statements. There the statements are
followed: IPython's cells by its events, and those of Python's own prompt by an audit hook.
"""

from __future__ import annotations

import re
import sys
from types import CodeType
from typing import Any, Final

from synod.metadata.tracking.processes.exit_status import ExitStatus

_PROMPT_FILES: Final = ("<stdin", "<python-input", "<console>")
_EXIT_NAMES: Final = frozenset({"exit", "quit", "sys"})
_EMPTY_OR_EXIT: Final = re.compile(r"(?:(?:exit|quit)(?:\(.*\))?)?")


class LastStatement:
    """Tracks whether the last statement raised. An empty one, or one that only leaves the session, does not count."""

    def __init__(self) -> None:
        self._shell: Any = None
        self._cell: Any = None
        """IPython's result of the last cell."""
        self._earlier_error: BaseException | None = None
        self._hooked = False
        self._exit = ExitStatus()

    def track(self) -> None:
        """Start tracking, and disregard the exceptions so far."""
        self._earlier_error, self._cell = _last_reported(), None
        self._exit.install()
        shell = ipython_shell()
        if shell is not None:
            if shell is not self._shell:
                self._shell = shell
                shell.events.register("post_run_cell", self._after_cell)
        elif (hasattr(sys, "ps1") or sys.flags.inspect) and not self._hooked:
            self._hooked = True
            sys.addaudithook(self._audit)

    def note_child_exit(self, error: BaseException | None) -> None:
        """Note the exception, if any, with which a child of ``multiprocessing`` ends."""
        self._exit.note_child_exit(error)

    def error(self) -> BaseException | None:
        """Return the exception of the last statement, or None."""
        if self._exit.child_error is not None:
            return self._exit.child_error
        if (uncaught := self._exit.uncaught) is not None and uncaught.code not in (None, 0):
            return uncaught
        reported = _last_reported()
        if reported is not self._earlier_error:
            return reported
        return None if self._cell is None else self._cell.error_before_exec or self._cell.error_in_exec

    @property
    def has_unknown_status(self) -> bool:
        """True if a script is ending by a `SystemExit` whose status this version of Python does not show."""
        is_interactive = self._shell is not None or self._hooked
        return self._exit.is_unknown and not is_interactive and self.error() is None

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
