"""Progress callback for error detection."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

Progress: TypeAlias = Callable[[str, int, int], None]
"""Receives the name of the current stage, its completed steps and its total steps."""


def silent(_stage: str, _done: int, _total: int) -> None:
    """Report nothing."""
