"""`ImportReport`: what an import added, found and left out."""

from __future__ import annotations

from collections import Counter

import msgspec


class TableCount(msgspec.Struct):
    """What became of the rows of one table of the source."""

    imported: int = 0
    """Rows whose content is in the store, whether this import or an earlier one added it."""
    left: int = 0


class ImportReport(msgspec.Struct, kw_only=True):
    """The result of an import, counted by kind of record."""

    added: Counter[str] = msgspec.field(default_factory=Counter)
    there: Counter[str] = msgspec.field(default_factory=Counter)
    """What was already present, from an earlier import or because the records came from this store."""
    left_out: Counter[str] = msgspec.field(default_factory=Counter)
    """What has no counterpart in this store, or would undo a decision here, by reason."""
    renamed: list[str] = []
    """What has another name, id or number here, because its own was taken."""
    conflicts: list[str] = []
    """The conflicts between the two stores, and how each was resolved."""
    tables: dict[str, TableCount] = {}
    """For an import from MLflow, every table of the source."""
    updated: Counter[str] = msgspec.field(default_factory=Counter)
    removed: Counter[str] = msgspec.field(default_factory=Counter)
    """What a repeated import from MLflow changed and deleted, because MLflow had."""
    dry_run: bool = False
    """Nothing was written: the report says what an import would do."""
    planned: list[str] = []
    """For a dry run, the objects that would be added."""
    notes: list[str] = []
    """Other ways to import this source."""
    revived: list[str] = []
    """The deleted versions that a restore has brought back."""
    revivable: list[str] = []
    """Those that stay purged, although the backup has them."""
