"""What an exception means for a run: its state, its error in one line, and its traceback."""

from __future__ import annotations

import asyncio
import concurrent.futures
import sys
import time
import traceback
from collections.abc import Callable
from typing import Final, NamedTuple

from synod.metadata.model import CANCELED, COMPLETE, FAILED
from synod.metadata.model.arguments import storable_text
from synod.metadata.runs.lifecycle.records import ERROR_CHARACTERS_MAX, End

TERMINATED: Final = "terminated by SIGTERM"

TRACEBACK_CHARACTERS_MAX: Final = 8000

_HANDLED_SINCE: Final = "_synod_handled_since_ns"


class UnknownOutcome(Exception):
    """Ends a run that was seen neither to succeed nor to fail, as ``CANCELED``. Its text is the reason."""


class Failure(NamedTuple):
    """A result other than ``COMPLETE``. Unlike its exception, it keeps no frames and their tensors alive."""

    end: End
    traceback: str = ""


def mark_handled() -> int:
    """Mark the exceptions that the caller is handling, and return the time to pass to `as_exception`.

    A reference would keep their frames alive, and with those the tensors of a training that is being retried.
    """
    time_ns, error, seen = time.perf_counter_ns(), sys.exception(), set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        vars(error).setdefault(_HANDLED_SINCE, time_ns)
        error = error.__context__
    return time_ns


def as_exception(ending: BaseException | int | None, started_ns: int) -> BaseException | None:
    """Return the exception that the argument of ``finish`` stands for.

    Without one, that is the exception being handled, as in a ``finally`` block, unless it preceded the run's start.
    """
    if ending is not None:
        return SystemExit(ending) if isinstance(ending, int) else ending
    error = sys.exception()
    return None if error is None or vars(error).get(_HANDLED_SINCE, started_ns + 1) <= started_ns else error


def is_clean(error: BaseException | None) -> bool:
    """Return True if a block that is left with ``error`` has succeeded."""
    return error is None or (isinstance(error, SystemExit) and error.code in (None, 0))


def end_for(error: BaseException | None, *, terminated: bool, mask: Callable[[str], str] = str) -> End:
    """Return the result, without outputs, of a process that leaves its run's block."""
    if error is None or is_clean(error):
        return End(CANCELED, TERMINATED) if terminated else End(COMPLETE)
    if terminated:
        return End(CANCELED, f"{TERMINATED} ({_reason(error, mask)})")
    return End(CANCELED if _is_cancellation(error) else FAILED, _reason(error, mask))


def _is_cancellation(error: BaseException) -> bool:
    """Return True if an exception stops a training on purpose, as Ctrl-C and the pruning of Optuna's trials do."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_cancellation, error.exceptions))
    stops = (asyncio.CancelledError, concurrent.futures.CancelledError, KeyboardInterrupt, UnknownOutcome)
    return isinstance(error, stops) or is_pruned(error)


def is_pruned(error: BaseException) -> bool:
    """Return True for Optuna's ``TrialPruned``. Imports nothing."""
    return isinstance(error, getattr(sys.modules.get("optuna.exceptions"), "TrialPruned", ()))


def failure_traceback(error: BaseException | None, mask: Callable[[str], str]) -> str:
    """Return the traceback of a failure, with its causes; empty for an exit or a cancellation. It may be abridged."""
    if error is None or isinstance(error, SystemExit) or _is_cancellation(error):
        return ""
    try:
        parts = traceback.format_exception(error)
    except Exception:  # noqa: BLE001 - an exception's attributes are application code
        parts = [*traceback.format_tb(error.__traceback__), _reason(error, str)]
    # Each part is abridged first, so that a long message does not displace the frames.
    return _abridge("".join(_abridge(mask(storable_text(part)), ERROR_CHARACTERS_MAX) for part in parts))


def _abridge(text: str, limit: int = TRACEBACK_CHARACTERS_MAX) -> str:
    return text if len(text) <= limit else f"{text[: limit // 4]}\n[…]\n{text[-3 * limit // 4 + 5 :]}"


def _reason(error: BaseException, mask: Callable[[str], str]) -> str:
    """Format an exception in one line. Its ``__str__`` is application code, which may itself fail."""
    kind = "its outcome is unknown" if isinstance(error, UnknownOutcome) else type(error).__name__
    try:
        return mask(storable_text(f"{kind}: {error}"))[:ERROR_CHARACTERS_MAX]
    except Exception as problem:  # noqa: BLE001 - the user's own error matters more
        return f"{kind} (its message could not be formatted: {type(problem).__name__})"
