"""The status with which the process is exiting, which Python does not tell ``atexit`` handlers.

From Python 3.12 on, ``sys.monitoring`` shows a `SystemExit` as it leaves the main thread's outermost frame. Python 3.11
has no such hook that is free while the program runs, so there ``sys.exit`` is wrapped. That misses
``raise SystemExit``, and ``sys.exit(main())``, which has looked the function up before a run starts. The outermost
frame then still shows that the program did not reach its end.

That status cannot be read afterwards: the interpreter clears the exception before it runs exit handlers, and calls
neither ``sys.excepthook`` nor an audit hook. Only ``sys.settrace`` shows it, which must be on from the start. It
displaces debuggers and coverage, and makes a loop of pure Python three times slower.
"""

from __future__ import annotations

import atexit
import dis
import functools
import sys
import threading
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any, Final

_UNRESERVED_TOOL_IDS: Final = (4, 3)
_PROGRAM_MODULES: Final = ("__main__", "runpy")


class ExitStatus:
    """Observes the `SystemExit` that ends the process."""

    def __init__(self) -> None:
        self.uncaught: SystemExit | None = None
        self._child_error: BaseException | None = None
        self._unwound: list[BaseException] = []
        """The exceptions that have left a frame right below the one that starts a child of ``multiprocessing``."""
        self._is_installed = False
        self._outermost: FrameType | None = None

    def install(self) -> None:
        """Start observing. Call it before registering the exit handlers that ask for the status."""
        if self._is_installed:
            return
        self._is_installed = True
        if (monitoring := getattr(sys, "monitoring", None)) is None:
            self._wrap_exit()
            self._outermost = _find_outermost_frame()
            # The frame holds the program's globals, whose files must be closed in the usual order.
            atexit.register(setattr, self, "_outermost", None)
        elif free := [tool for tool in _UNRESERVED_TOOL_IDS if monitoring.get_tool(tool) is None]:
            monitoring.use_tool_id(tool := free[0], "synod")
            monitoring.register_callback(tool, monitoring.events.PY_UNWIND, self._on_unwind)
            monitoring.set_events(tool, monitoring.events.PY_UNWIND)
            atexit.register(monitoring.set_events, tool, 0)  # the callback needs this module's globals

    @property
    def child_error(self) -> BaseException | None:
        """What has ended this process, if it is a child of ``multiprocessing``."""
        # A decorator may give ``run`` any name. But the generators and finalizers that its return releases unwind at
        # the same depth, so only an exception that has reached the starting frame counts.
        for error in self._unwound:
            if error.__traceback__ is not None and _starts_child(error.__traceback__.tb_frame):
                return error
        return self._child_error

    @property
    def is_unknown(self) -> bool:
        """True in an exit handler if an exception has ended the program, and it was not `uncaught`."""
        if self.uncaught is not None or (frame := self._outermost) is None:
            return False
        return frame.f_code.co_code[frame.f_lasti] != dis.opmap["RETURN_VALUE"]

    def _on_unwind(self, _code: CodeType, _offset: int, error: BaseException) -> None:
        if isinstance(error, SystemExit) and sys._getframe(1).f_back is None and _is_main_thread():
            self.uncaught = error
        elif _starts_child(sys._getframe(1).f_back):
            self._unwound.append(error)

    def note_child_exit(self, error: BaseException | None) -> None:
        """Note how a child of ``multiprocessing`` has ended. The outermost frame says nothing about that."""
        self._child_error, self._outermost = self._child_error or error, None

    def _wrap_exit(self) -> None:
        original = sys.exit

        @functools.wraps(original)
        def exit_observed(status: Any = None, /) -> None:
            try:
                original(status)
            except SystemExit as error:
                if _is_main_thread():
                    vars(error)["_synod_finalizer"] = _Finalizer(functools.partial(self._on_release, error.code))
                raise

        setattr(sys, "exit", exit_observed)  # noqa: B010 - its declared type cannot be assigned

    def _on_release(self, code: Any, caller: FrameType | None) -> None:
        # An exception that the program catches is released by Python code. An uncaught one is released by the
        # interpreter, when no frame is left.
        if caller is None and _is_main_thread():
            self.uncaught = SystemExit(code)


class _Finalizer:
    """Calls a function with the frame that releases this object. Exceptions take no weak references."""

    def __init__(self, callback: Callable[[FrameType | None], None]) -> None:
        self._callback = callback

    def __del__(self) -> None:
        if not sys.is_finalizing():
            self._callback(sys._getframe().f_back)

    def __reduce__(self) -> tuple[Any, ...]:
        return object, ()  # a pool of processes sends exceptions to their parent


def is_in_exit_handler() -> bool:
    """Return True if the program has ended, so that the caller no longer sees the exception that may have ended it."""
    return _is_main_thread() and not threading.main_thread().is_alive()


def _starts_child(frame: FrameType | None) -> bool:
    return frame is not None and frame.f_code.co_qualname == "BaseProcess._bootstrap"


def _is_main_thread() -> bool:
    return threading.get_ident() == threading.main_thread().ident


def _find_outermost_frame() -> FrameType | None:
    """Return the program's own frame; None in a greenlet, whose stack does not lead there."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None and frame.f_back is not None:
        frame = frame.f_back
    return frame if frame is not None and frame.f_globals.get("__name__") in _PROGRAM_MODULES else None
