"""Records on the server what an export writes there, so that an import can tell it from colleagues' changes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from synod.metadata.mlflow.api.models.mapping import is_reserved_tag
from synod.metadata.mlflow.importer.copies.limits import names_by_key
from synod.metadata.mlflow.importer.copies.marks import ALL_FILES, RECORD_TAGS, ExportRecord, without_marks

FILES_MAX: Final = 2000
"""A record names no further files once it would have more entries than this."""


class Recorder:
    """Collects the writes to one entity. Note a value only once the server has accepted it.

    A value that is recorded but missing there looks as if a colleague had deleted it, and an import would do so here.
    """

    def __init__(self, store: str, tags: Mapping[str, str], set_tag: Callable[[str, str], object]) -> None:
        self._record, self._set_tag = ExportRecord(store, tags), set_tag
        self._saved = {key: value for key, value in tags.items() if key.startswith(RECORD_TAGS)}
        self._fields: dict[str, object] = {}
        self.is_first = not self._record.exists
        """Then the caller notes all that a copy has: it may come from an earlier release or an interrupted export."""

    def note(self, fields: Mapping[str, object]) -> None:
        """Note the values of fields."""
        self._fields.update(fields)

    def note_tags(self, tags: Mapping[str, str]) -> None:
        """Note tags, except those that no import reads."""
        self.note(_to_fields(tags))

    def has_written(self, field: str, value: object) -> bool:
        """Return True if an export has last given a field this value. Another one on the server is a colleague's."""
        return self._record.has_value(field, value)

    def note_equal(self, field: str, ours: object, theirs: object) -> None:
        """Note a value that a copy has already, unless the record says so.

        An interrupted export may have moved an alias without recording it, and the next one has nothing to write. If
        the move stayed unrecorded, an import would take it for a colleague's, and undo a rollback in Synod.
        """
        if ours == theirs and not self._record.has_value(field, ours):
            self.note({field: ours})

    def note_equal_tags(self, ours: Mapping[str, str], theirs: Mapping[str, str], limit: int) -> None:
        """Like `note_equal`, for tags whose values are cut to ``limit`` characters."""
        fitted = _to_fields({key: ours[names[0]][:limit] for key, names in names_by_key(ours).items()})
        for field, value in _to_fields(theirs).items():
            self.note_equal(field, fitted.get(field), value)

    def note_added(self, fields: Iterable[str]) -> None:
        """Note fields that can only be added. An import removes none of these, so they may be noted beforehand."""
        self.note({field: True for field in fields if not self._record.has(field)})

    def save_files(self, names: Sequence[str]) -> None:
        """Record the files that are about to be uploaded."""
        fields = [field for name in names if not self._record.has(field := f"files.{name}")]
        self.note_added([ALL_FILES] if fields and len(self._record.entries) + len(fields) > FILES_MAX else fields)
        self.save()

    def save(self) -> None:
        """Write the parts of the record that have changed."""
        self._record.add(self._fields)
        self._fields = {}
        for key, value in self._record.to_tags().items():
            if self._saved.get(key) != value:
                self._set_tag(key, value)
                self._saved[key] = value


def _to_fields(tags: Mapping[str, str]) -> dict[str, str]:
    return {f"tags.{key}": value for key, value in without_marks(tags).items() if not is_reserved_tag(key)}
