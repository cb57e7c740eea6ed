"""The result of an export to MLflow."""

from __future__ import annotations

import msgspec


class ExportReport(msgspec.Struct):
    """What an export has copied, and what it has not. The lines contain users' text, and are not escaped."""

    added: dict[str, int] = {}
    there: dict[str, int] = {}
    """By kind, the number of new copies, and of those that the server had already."""
    left_out: list[str] = []
    """What MLflow cannot hold, or holds in another form."""
    failed: list[str] = []
    """What a later export can copy once the cause is removed."""
    left_alone: list[str] = []
    """What has been changed in MLflow, and stays as it is there."""
    moved: list[str] = []
    """The aliases and stages that were changed in models which the server had already."""

    def count(self, kind: str, *, is_new: bool) -> None:
        """Count one copy."""
        counts = self.added if is_new else self.there
        counts[kind] = counts.get(kind, 0) + 1

    @property
    def problems(self) -> int:
        """The number of lines so far."""
        return len(self.left_out) + len(self.failed) + len(self.left_alone)
