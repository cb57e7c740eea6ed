"""SIGTERM handling for live runs: record the signal, then chain to the application's handler or the default action."""

from __future__ import annotations

import os
import signal
import threading
from types import FrameType
from typing import Any, Final, Protocol

TERMINATION_TIMEOUT_S: Final = 10.0
"""How long the default action of SIGTERM waits for a store that does not answer; schedulers usually allow 30 s."""

_primitives: Final[Any] = getattr(signal, "_signal", signal)
_setsignal: Final = _primitives.signal

# The public function converts to an enum by way of an exception, which costs 2 µs in every `log` call.
_getsignal: Final = _primitives.getsignal


class Listener(Protocol):
    """The owner or a worker of a run."""

    pid: int

    def on_sigterm(self) -> None:
        """Record the signal. The process may continue."""

    def before_death(self) -> None:
        """Save the run's state: the signal is about to terminate the process."""


class _Handler:
    """A signal handler that notifies the listeners and then chains to the previous handler."""

    def __init__(self, listeners: list[Listener], previous: Any) -> None:
        self._listeners = listeners
        self.previous = previous

    def __call__(self, number: int, frame: FrameType | None) -> None:
        # A fork in C code skips the hooks that drop the parent's listeners.
        listeners = [each for each in self._listeners if each.pid == os.getpid()]
        for each in listeners:
            each.on_sigterm()
        if callable(self.previous):
            self.previous(number, frame)
        elif _getsignal(number) is self:  # otherwise a later handler of the application has chained to this one
            _setsignal(number, _primitives.SIG_DFL)
            try:
                for each in reversed(listeners):
                    each.before_death()
            finally:
                os.kill(os.getpid(), number)
                os._exit(128 + number)  # the first process of a container does not die of its own signal


class SigtermWatch:
    """The listeners of this process. Python lets only the main thread install handlers."""

    def __init__(self) -> None:
        self._listeners: list[Listener] = []
        self._seen: Any = None
        self._forking: set[int] = set()
        """The threads that have blocked the signal for the duration of a fork."""
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._reset_in_child)

    def add(self, listener: Listener) -> None:
        """Notify a listener from now on."""
        self._listeners.append(listener)
        if _primitives.signal is _setsignal:
            _primitives.signal = self._set_handler
        self.install()

    def _set_handler(self, number: int, handler: Any, /) -> Any:
        """Stand in for the primitive below ``signal.signal``. Python has no other way to see a handler replace ours."""
        previous = _setsignal(number, handler)
        if number == signal.SIGTERM:
            self._seen = None
            self.install()
        return previous

    def remove(self, listener: Listener) -> None:
        """Stop notifying a listener."""
        if listener in self._listeners:
            self._listeners.remove(listener)
        self.uninstall()

    def install(self) -> None:
        """Wrap the current handler. This is cheap and called often, as a run may have started on another thread."""
        current = _getsignal(signal.SIGTERM)
        if current is self._seen or not self._listeners or threading.current_thread() is not threading.main_thread():
            return
        if current is not None and current != signal.SIG_IGN and not isinstance(current, _Handler):
            current = _Handler(self._listeners, current)
            signal.signal(signal.SIGTERM, current)
        self._seen = current

    def uninstall(self) -> None:
        """Restore the earlier handler once no listener is left."""
        current = _getsignal(signal.SIGTERM)
        in_main = threading.current_thread() is threading.main_thread()
        if in_main and not self._listeners and isinstance(current, _Handler):
            signal.signal(signal.SIGTERM, current.previous)
            self._seen = None

    def _block(self) -> None:
        """Defer a child's SIGTERM until it has its own handler. Python discards one that arrives during the fork."""
        handled = self._listeners or isinstance(_getsignal(signal.SIGTERM), _Handler)
        if handled and signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, ()):
            self._forking.add(threading.get_ident())
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def _unblock(self) -> None:
        if threading.get_ident() in self._forking:
            self._forking.remove(threading.get_ident())
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])

    def _reset_in_child(self) -> None:
        """The runs are the parent's, and so is the event loop that the wakeup descriptor reports signals to."""
        if self._listeners:
            signal.set_wakeup_fd(-1)
        self._listeners.clear()
        self._forking &= {threading.get_ident()}
        self.uninstall()
        self._unblock()


SIGTERM: Final = SigtermWatch()
