"""Progress lines on standard error for `synod data check`."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import click

INTERVAL_S: Final = 5.0
"""Time before the first line, and between lines."""


@contextmanager
def progress_reporter(wanted: bool | None, *, quiet: bool) -> Iterator[Callable[[str, int, int], None]]:
    """Yield a function that takes the current stage, its steps done, and its steps in all.

    A timer prints the current stage, so that a single long step is not silent either.

    Args:
        wanted: True also prints each stage as it begins; False prints nothing.
        quiet: print nothing unless ``wanted`` is True.
    """
    began, stopped = time.monotonic(), threading.Event()
    current = "starting", 0, 1

    def show() -> None:
        stage, done, total = current
        steps = f" ({done + 1} of {total})" if total > 1 else ""
        click.echo(f"[{time.monotonic() - began:4.0f} s] {stage}{steps}", err=True)

    def report(stage: str, done: int, total: int) -> None:
        nonlocal current
        previous, current = current[0], (stage, done, total)
        if wanted and stage != previous:
            show()

    def tick() -> None:
        while not stopped.wait(INTERVAL_S):
            show()

    timer = threading.Thread(target=tick, name="progress", daemon=True)
    if wanted or (wanted is None and not quiet):
        timer.start()
    try:
        yield report
    finally:
        stopped.set()
        if timer.is_alive():
            timer.join()
