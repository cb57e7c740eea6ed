"""The key and the read options that a version inherits from its predecessor, or lacks, and the columns that change."""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, NoReturn

import msgspec

from replica.text.plurals import counted
from synod.datasets.content.data import Data
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.datasets.content.options import ReadOptions, read_options
from synod.datasets.content.publishing.additions import member_names, require_same_layout
from synod.datasets.content.publishing.omissions import require_all_rows
from synod.datasets.interfaces import Artifact
from synod.filestore.errors import ContentError, NotATable, WrongKey
from synod.filestore.files import File

_log = logging.getLogger("synod.datasets")

LISTED_COLUMNS_MAX: Final = 10
"""How many missing columns a warning names."""
QUOTED_LINES_MAX: Final = 5
QUOTED_CHARACTERS_MAX: Final = 80


class Predecessor:
    """The latest version of an asset, if it has one. ``is_frame`` says that the new data need no parsing."""

    def __init__(self, version: Artifact | None, storage_options: Mapping[str, Any] | None, *, is_frame: bool) -> None:
        self._version, self._storage_options, self._is_frame = version, storage_options, is_frame

    @functools.cached_property
    def manifest(self) -> Manifest:
        """Its manifest, or an empty one. Raises `ContentError` if an external manifest cannot be read."""
        if self._version is None or MANIFEST not in self._version.custom:
            return Manifest()
        return Data(self._version, storage_options=self._storage_options).manifest

    def complete(self, given: ReadOptions | Mapping[str, Any] | None) -> ReadOptions:
        """Return the given options with those that they omit. Raises `ContentError`."""
        own = read_options(given)
        types = self.manifest.options.types | own.types
        kept = {"types": types, "earlier_types": self._inferred_types(types)}
        return read_options(msgspec.to_builtins(own) | self._omitted(own) | kept)

    def _inferred_types(self, declared: Mapping[str, str]) -> dict[str, str]:
        if self._is_frame or (table := _table_manifest(self.manifest)).format not in {"csv", "excel", "json"}:
            return {}
        from synod.datasets.content.tables.type_decision import earlier_types

        return {name: kind for name, kind in earlier_types(table).items() if name not in declared}

    def warn_of_omissions(self, given: ReadOptions | Mapping[str, Any] | None, new: Manifest, *, has_key: bool) -> None:
        """Log the key and the options that the predecessor has and a new version lacks."""
        if self._version is None:
            return
        try:
            omitted = self._omitted(read_options(given))
        except (ContentError, OSError) as error:
            _log.warning(
                "the key and the read options were not compared with those of %s: %s", self._version.name, error
            )
            return
        if omitted.get("format") == (new.format or "files"):
            del omitted["format"]
        if self.manifest.key and not has_key:
            omitted = {"key": list(self.manifest.key), **omitted}
        if omitted:
            _log.warning(
                "%s has %s, which the new version lacks, so it may be read differently. "
                "Pass inherit=True (--inherit) to keep them, or inherit=False (--no-inherit)",
                self._version.name,
                _format_options(omitted),
            )

    @contextmanager
    def explain_errors(self, given: ReadOptions | Mapping[str, Any] | None) -> Iterator[None]:
        """Name the inherited options in an error about the new table, because the caller did not pass them."""
        try:
            yield
        except (NotATable, WrongKey) as error:
            if note := self._describe_inherited(given):
                error.args = (f"{error}{note}",)
            raise

    def check_rows(
        self,
        given: ReadOptions | Mapping[str, Any] | None,
        new: Manifest,
        open_file: Callable[[File], Any],
        *,
        is_addition: bool,
    ) -> None:
        """Raise `NotATable` if rows are dropped. An inherited option confirms that for no file that came later."""
        own, old = read_options(given), self.manifest
        known = {file.name for file in old.files} - set(member_names(old)) if old.table else ()
        self._check_skipped_rows(given, new, open_file)  # first, because lost lines also put the header in doubt
        require_all_rows(own, new, open_file, known=known)
        if is_addition and self._version is not None:
            require_same_layout(old, new, own, self._version.name or "")

    def _check_skipped_rows(
        self, given: ReadOptions | Mapping[str, Any] | None, new: Manifest, open_file: Callable[[File], Any]
    ) -> None:
        """Log the lines that an inherited ``skip_rows`` skips. Raises `NotATable` if they belong to the table."""
        if self._version is None or not (count := self._omitted(read_options(given)).get("skip_rows")):
            return
        from synod.datasets.content.delimited.headers import fill_names
        from synod.datasets.content.publishing.skipped_rows import read_skipped_rows

        options, table, names = self.complete(given), _table_manifest(new), tuple(_column_types(self.manifest))
        has_header = options.header
        if has_header is None:
            was_unnamed = names[:2] == fill_names(["", ""])[: len(names)]  # an index alone may have no name
            has_header = options.names is None and not table.form.get("text") and not was_unnamed
        lines = "line 1" if count == 1 else f"lines 1 to {count}"
        files = []
        for each in read_skipped_rows(table, open_file, count):
            files.append(f"{lines} of {each.file}: {_quote_rows(each.skipped)}")
            if each.belong_to_table(names, has_header=has_header):
                raise NotATable(
                    f"skip_rows={count} would drop the table's header or rows, in {files[-1]}. Nothing was published. "
                    "Set skip_rows (--skip-rows) to the number of lines to skip in this file, which may be 0"
                )
        if files:
            others = f", and the same lines of {counted(len(files) - 1, 'other file')}" if files[1:] else ""
            _log.warning(
                "skip_rows=%d, inherited from %s, skipped %s%s. Set skip_rows (--skip-rows) to confirm or change that",
                count,
                self._version.name,
                files[0],
                others,
            )

    def warn_of_changed_columns(self, given: ReadOptions | Mapping[str, Any] | None, new: Manifest) -> None:
        """Log the predecessor's columns that are missing, and each whose type differs unless the caller declared it."""
        if self._version is None:
            return
        old_types, declared = _column_types(self.manifest), read_options(given).types
        new_types = _column_types(new)
        if new_types and (missing := [repr(name) for name in old_types if name not in new_types]):
            _log.warning(
                "the new version lacks %d of the %d columns of %s: %s%s%s",
                len(missing),
                len(old_types),
                self._version.name,
                ", ".join(missing[:LISTED_COLUMNS_MAX]),
                " and others" if len(missing) > LISTED_COLUMNS_MAX else "",
                self._describe_inherited(given),
            )
        cause = (
            "Its values may have changed" if new.format == "jsonl" else "A spreadsheet may have rewritten its values"
        )
        advice = f". {cause}: correct them, or declare the type with the option types (--type)"
        for name, kind in new_types.items():
            if old_types.get(name, kind) != kind and name not in declared:
                _log.warning(
                    "the column %r is %s in %s, and %s in the new version%s",
                    name,
                    old_types[name],
                    self._version.name,
                    kind,
                    "" if new.format in {"parquet", "arrow"} else advice,
                )

    def _describe_inherited(self, given: ReadOptions | Mapping[str, Any] | None) -> str:
        """Return a sentence to append to a message, or an empty string if no option is inherited."""
        if self._version is None or not (inherited := self._omitted(read_options(given))):
            return ""
        return (
            f". It was read with {_format_options(inherited)}, inherited from {self._version.name}: "
            "pass other values if the file's layout has changed"
        )

    def _omitted(self, given: ReadOptions) -> dict[str, Any]:
        options = self.manifest.options
        parsing = msgspec.to_builtins(options)
        if self._is_frame:  # what spells a missing value in a text file may be a value in a frame
            applying = {"century"} if self.manifest.format in {"csv", "excel"} else {"century", "missing"}
            parsing = {name: value for name, value in parsing.items() if name in applying}
        omitted = {name: value for name, value in parsing.items() if getattr(given, name) is None}
        if self.manifest.samples is not None and not options.labels:
            # Discovery stored the format "files". As an option, it would switch the labels off.
            omitted.pop("format", None)
        if types := {column: kind for column, kind in options.types.items() if column not in given.types}:
            omitted["types"] = types
        return omitted


def _format_options(options: Mapping[str, Any]) -> str:
    return ", ".join(f"{name}={value!r}" for name, value in options.items())


def _quote_rows(rows: list[list[str]]) -> str:
    texts = [",".join(row).rstrip(",") for row in rows[:QUOTED_LINES_MAX]]
    quoted = [repr(text[:QUOTED_CHARACTERS_MAX]) + ("..." if text[QUOTED_CHARACTERS_MAX:] else "") for text in texts]
    return (", ".join(quoted) or "no text") + (" and others" if rows[QUOTED_LINES_MAX:] else "")


def _table_manifest(manifest: Manifest) -> Manifest:
    """Return the manifest of a version's table, or of its samples' metadata."""
    if manifest.samples is not None and manifest.samples.metadata is not None:
        return msgspec.structs.replace(manifest.samples.metadata, files=manifest.files)
    return manifest


def _column_types(manifest: Manifest) -> dict[str, str]:
    """Return the types of a table's columns, or of those of its samples' metadata. No file is read."""
    manifest = _table_manifest(manifest)
    if not manifest.format:
        return {}
    from synod.datasets.content.tables.table import Table

    def refuse(file: File) -> NoReturn:
        raise ContentError(f"the manifest does not describe {file.name}")

    try:
        schema = Table(manifest, refuse).schema
    except ContentError as error:
        _log.warning("the types of the columns were not compared: %s", error)
        return {}
    # The same text has another Arrow type when it comes from another library.
    return {field.name: str(field.type).replace("large_", "") for field in schema}
