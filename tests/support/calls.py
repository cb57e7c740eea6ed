"""Counts the calls of Python functions, as a measure of cost that does not depend on the machine."""

import sys
from collections.abc import Callable


def count_calls(action: Callable[[], object]) -> int:
    """Return how often ``action`` enters a Python function or resumes a generator."""
    count, previous = 0, sys.getprofile()

    def note(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event == "call"

    sys.setprofile(note)
    try:
        action()
    finally:
        sys.setprofile(previous)
    return count
