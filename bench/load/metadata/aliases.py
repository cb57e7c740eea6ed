"""Records the reads and moves of aliases as a history of registers that hold version numbers."""

from __future__ import annotations

import time
from collections.abc import Callable

from bench.load.history import RecordedOperation, Recording
from bench.load.metadata.catalog import ALIAS


class AliasRecorder:
    """The alias operations of one generator's users, up to about ``operations_max``."""

    def __init__(self, operations_max: int) -> None:
        self._operations_max = operations_max
        self._refused: list[float] = []
        self._operations: list[RecordedOperation] = []

    def read(self, model: str, resolve: Callable[[], int | None]) -> None:
        """Record the version that ``resolve`` returns, or None for a missing alias. A failed read proves nothing."""
        key, invoked = f"{model}@{ALIAS}", time.monotonic()
        version = resolve()
        item = None if version is None else {"key": key, "value": str(version)}
        self._add(
            RecordedOperation(
                operation="get",
                key=key,
                invoked=invoked,
                completed=time.monotonic(),
                outcome="ok",
                result={"item": item},
            )
        )

    def write(self, model: str, version: int, move: Callable[[], object]) -> None:
        """Record that ``move`` points the alias at a version. If it raises, the outcome stays unknown."""
        operation = RecordedOperation(
            operation="put", key=f"{model}@{ALIAS}", arguments={"value": str(version)}, invoked=time.monotonic()
        )
        self._add(operation)
        move()
        operation.completed, operation.outcome = time.monotonic(), "ok"

    def finish(self) -> Recording:
        """Return the history, which ends before the first operation that did not fit."""
        return Recording(operations=self._operations, until=min(self._refused, default=None))

    def _add(self, operation: RecordedOperation) -> None:
        if len(self._operations) < self._operations_max:
            self._operations.append(operation)
        elif not self._refused or operation.invoked < self._refused[-1]:  # appending needs no lock
            self._refused.append(operation.invoked)
