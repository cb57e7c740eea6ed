"""The exception that the simulator's checks raise when a guarantee is violated."""

from __future__ import annotations


class Violation(AssertionError):
    """A guarantee was violated. ``check`` names the check that failed."""

    def __init__(self, check: str, text: str) -> None:
        super().__init__(f"{check}: {text}")
        self.check = check
