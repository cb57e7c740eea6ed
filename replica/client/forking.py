"""Fork safety: resets registered objects, such as stores, in the child process.

A child must not continue its parent's session: the cluster would treat its operations as duplicates of the parent's.
Neither the parent's event loop nor the thread of a synchronous store runs in the child. Each store therefore drops both
after a fork and creates new ones with its next operation. The parent is not affected.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable
from types import MethodType
from typing import Any, Final


class ForkGuard:
    """Registry of the methods to call in a child process after a fork."""

    def __init__(self) -> None:
        self._resets: weakref.WeakKeyDictionary[object, Callable[[Any], None]] = weakref.WeakKeyDictionary()
        self._retained: list[object] = []

    def register(self, reset: Callable[[], None]) -> None:
        """Call the bound method ``reset`` in every child. Its object is referenced weakly."""
        assert isinstance(reset, MethodType)
        self._resets[reset.__self__] = reset.__func__

    def retain(self, inherited: object) -> None:
        """Keep an object of the parent from being garbage-collected in the child.

        Closing it would remove the parent's file descriptors from the epoll instance that both processes share.
        """
        self._retained.append(inherited)

    def after_in_child(self) -> None:
        """Reset all registered objects."""
        for owner, reset in list(self._resets.items()):
            reset(owner)


GUARD: Final = ForkGuard()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=GUARD.after_in_child)
