"""The step of a logging call that names none. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from synod.metadata.metrics.names import flatten_metric
from synod.metadata.model.arguments import as_dict
from synod.metadata.tracking.saved_versions import SavedVersions


class DefaultSteps:
    """A default step follows the previous call, **but never takes a curve back**.

    In "log batches 0, 1 and 2 without steps, validate with step=0, log a batch", the last call gets step 3, not 1.
    """

    def __init__(self, calls: SavedVersions) -> None:
        self._calls = calls
        self._next: dict[bool, int] = {}
        """The step after the last default one, by whether it counts from the attempt's first."""

    def choose(self, step: int, relative: bool, values: Mapping[str, Any]) -> tuple[int, bool]:
        """Return a call's step and whether that is relative, given the step after the previous call."""
        if not relative and (True in self._next or step < (self._calls.next_step or step)):
            pairs = (pair for each in as_dict(values, "values").items() for pair in flatten_metric(*each))
            previous = [call for name, _ in pairs if (call := self._calls.last.get(name))]
            # Only the store can compare a relative step with an explicit one, so a curve keeps its kind.
            if relative := True in self._next and any(call.relative for call in previous):
                step = self._next[True]
            else:
                step = max([step, *(call.step + 1 for call in previous if not call.relative)])
        step = max(step, self._next.get(relative, step))
        self._next[relative] = step + 1
        return step, relative
