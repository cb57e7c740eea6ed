"""The exception that the simulator's checks raise when a guarantee is violated."""

from __future__ import annotations

import traceback


class Violation(AssertionError):
    """A guarantee was violated. ``check`` names the check that failed.

    ``at_s`` is the virtual time of the violation, for a check that detects it only later.
    """

    def __init__(self, check: str, text: str, *, at_s: float | None = None) -> None:
        super().__init__(f"{check}: {text}")
        self.check = check
        self.at_s = at_s


def check_of(error: BaseException) -> str:
    """Return the name of the check that an error has failed. Whatever the protocol raises counts as its own."""
    return error.check if isinstance(error, Violation) else "invariants of the protocol"


def signature_of(error: BaseException) -> str:
    """Return what tells one failure from another: the check, or for any other error its type and where it arose."""
    if isinstance(error, Violation):
        return error.check
    *_, (frame, line) = traceback.walk_tb(error.__traceback__)
    return f"{type(error).__name__} at {frame.f_code.co_filename}:{line}"
