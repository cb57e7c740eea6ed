"""The numbering of the trainings that one process runs under one key: ``KEY``, ``KEY-2``, ``KEY-3`` and so on."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from synod.integrations.worker_reports import WorkerReport
from synod.metadata.api.fluent import environment_connection

_FINISHED: Final[dict[tuple[str, ...], int]] = {}
"""The last finished fold of each key. It belongs to the process, because each fold may have a logger of its own."""


class FoldCounter:
    """Counts the folds of one key. ``options`` are those of `start_run`, which say where the key is valid."""

    def __init__(self, key: str, options: Mapping[str, Any]) -> None:
        parent = options.get("parent")
        store = options.get("endpoints") or environment_connection()[0]
        scope = store, options.get("prefix"), options.get("experiment") or "default", getattr(parent, "ref", parent)
        self._key, self._scope = key, (key, *map(str, scope))
        self._finished_by_workers = WorkerReport(repr(self._scope))

    def identify(self, fold: int) -> dict[str, Any]:
        """Return a fold's key and number, as checkpoints carry them."""
        return {"key": self._key if fold == 1 else f"{self._key}-{fold}", "fold": fold}

    def find(self, saved: Mapping[str, Any]) -> int:
        """Return the fold that wrote a checkpoint, or 0 if it has another key."""
        fold = int(saved.get("fold", 1))
        return fold if saved["key"] == self.identify(fold)["key"] else 0

    def next(self) -> int:
        """Return the first fold that neither this process nor its workers have finished."""
        return max(_FINISHED.get(self._scope, 0), self._finished_by_workers.read() or 0) + 1

    def report(self) -> None:
        """In a worker, pass the finished folds on to the parent."""
        self._finished_by_workers.write(self.next() - 1)

    def begin(self, fold: int) -> None:
        """Note that a fold is in training, so that another logger resumes it after a failure."""
        if _FINISHED.get(self._scope) == fold:
            _FINISHED[self._scope] = fold - 1

    def finish(self, fold: int) -> None:
        """Note that a fold has finished."""
        _FINISHED[self._scope] = max(fold, _FINISHED.get(self._scope, 0))
