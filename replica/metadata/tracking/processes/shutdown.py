"""An executor that keeps a connection usable in ``atexit`` handlers, when thread pools no longer accept work."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

from replica.client import AsyncStore

P = ParamSpec("P")
R = TypeVar("R")


class _InlineAtExit(ThreadPoolExecutor):
    """Runs work in the calling thread once the interpreter has shut the pools down."""

    def submit(self, work: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        try:
            return super().submit(work, *args, **kwargs)
        except RuntimeError:
            future: Future[R] = Future()
            try:
                future.set_result(work(*args, **kwargs))
            except Exception as error:  # noqa: BLE001 - handed to the caller, as a pool does
                future.set_exception(error)
            return future


async def survive_exit(_store: AsyncStore) -> None:
    """Make the loop's executor work at exit, for name resolution and file uploads. Pass it to ``store.call``."""
    asyncio.get_running_loop().set_default_executor(_InlineAtExit(thread_name_prefix="synod-run"))
