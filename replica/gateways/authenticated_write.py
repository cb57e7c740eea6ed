"""Repeats a write that was denied only because this replica had not yet applied ``auth disable``.

Such a replica still names the caller in the command, although the caller's login has ended and its roles no longer
apply. A denied write has no effect, and the anonymous one is authorized again when it is applied.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from replica.client.errors import PermissionDenied, SynodError, Unauthenticated
from replica.client.session.connection import Waiter
from replica.kv.operations import AnyOperation
from replica.node.clients.access_control import AccessControl

from .barrier import ReadBarrier


@dataclass(slots=True, eq=False)
class AuthenticatedWrite:
    """The `Waiter` of a write that names its caller. ``operation`` is the write without that name."""

    waiter: Waiter
    operation: AnyOperation
    access: AccessControl
    barrier: ReadBarrier
    submit: Callable[[Waiter, AnyOperation], None]

    def done(self) -> bool:
        """Return True if the caller has given up."""
        return self.waiter.done()

    def set_result(self, result: Any, /) -> None:
        """Pass the result on."""
        self.waiter.set_result(result)

    def set_exception(self, error: BaseException, /) -> None:
        """Pass a failure on, but a denial only after the replica has tried to catch up."""
        if not isinstance(error, Unauthenticated | PermissionDenied):
            self.waiter.set_exception(error)
            return
        caught_up: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        caught_up.add_done_callback(partial(self._deny_or_repeat, error))
        self.barrier.wait(caught_up)

    def _deny_or_repeat(self, denial: SynodError, caught_up: asyncio.Future[None]) -> None:
        disabled = caught_up.exception() is None and not self.access.required
        if self.waiter.done():
            return
        if not disabled:
            self.waiter.set_exception(denial)
            return
        try:
            self.submit(self.waiter, self.operation)
        except SynodError as error:
            self.waiter.set_exception(error)
