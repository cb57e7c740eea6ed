"""A progress bar on standard error for transfers that take long enough to need one."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from replica.text.output import printable

DELAY_S: Final = 1.0
"""Shorter transfers print nothing."""

REDRAW_S: Final = 0.2
LOG_LINE_S: Final = 30.0
"""The interval between lines if standard error is a file, as in a batch job."""

WIDTH: Final = 24


@contextmanager
def progress_bar(label: str) -> Iterator[Callable[[int, int], None]]:
    """Yield a callback that takes the bytes done and the total."""
    stream = sys.stderr
    interactive = stream is not None and (stream.isatty() or "ipykernel" in sys.modules)
    due = time.monotonic() + (DELAY_S if interactive else LOG_LINE_S)
    drawn = False

    def update(done: int, total: int) -> None:
        nonlocal due, drawn
        if stream is None or (time.monotonic() < due and not (drawn and done >= total)):
            return
        due, drawn = time.monotonic() + (REDRAW_S if interactive else LOG_LINE_S), True
        share = done / total if total else 1.0
        line = f"{printable(label)} [{'#' * int(share * WIDTH):<{WIDTH}}] {share:4.0%} of {total / 1e6:,.1f} MB"
        stream.write(f"\r{line}" if interactive else f"{line}\n")
        stream.flush()

    try:
        yield update
    finally:
        if drawn and interactive:
            stream.write("\n")
