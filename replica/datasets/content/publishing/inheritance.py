"""The key and the read options that a version inherits from its predecessor, or lacks, and the types that change."""

from __future__ import annotations

import functools
import logging
from collections.abc import Mapping
from typing import Any, NoReturn

import msgspec

from replica.datasets.content.data import Data
from replica.datasets.content.errors import ContentError
from replica.datasets.content.manifest import MANIFEST, File, Manifest
from replica.datasets.content.options import ReadOptions, read_options
from replica.datasets.interfaces import Artifact

_log = logging.getLogger("synod.datasets")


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
        return read_options(msgspec.to_builtins(own) | self._omitted(own) | {"types": types})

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
                ", ".join(f"{name}={value!r}" for name, value in omitted.items()),
            )

    def warn_of_new_types(self, given: ReadOptions | Mapping[str, Any] | None, new: Manifest) -> None:
        """Log each column whose type differs from the predecessor's, unless the caller has declared it."""
        if self._version is None:
            return
        old_types, declared = _column_types(self.manifest), read_options(given).types
        cause = (
            "Its values may have changed" if new.format == "jsonl" else "A spreadsheet may have rewritten its values"
        )
        advice = f". {cause}: correct them, or declare the type with the option types (--type)"
        for name, kind in _column_types(new).items():
            if old_types.get(name, kind) != kind and name not in declared:
                _log.warning(
                    "the column %r is %s in %s, and %s in the new version%s",
                    name,
                    old_types[name],
                    self._version.name,
                    kind,
                    "" if new.format in {"parquet", "arrow"} else advice,
                )

    def _omitted(self, given: ReadOptions) -> dict[str, Any]:
        options = self.manifest.options
        parsing = {} if self._is_frame else msgspec.to_builtins(options)
        omitted = {name: value for name, value in parsing.items() if getattr(given, name) is None}
        if self.manifest.samples is not None and not options.labels:
            # Discovery stored the format "files". As an option, it would switch the labels off.
            omitted.pop("format", None)
        if types := {column: kind for column, kind in options.types.items() if column not in given.types}:
            omitted["types"] = types
        return omitted


def _column_types(manifest: Manifest) -> dict[str, str]:
    """Return the types of a table's columns, or of those of its samples' metadata. No file is read."""
    if manifest.samples is not None and manifest.samples.metadata is not None:
        manifest = msgspec.structs.replace(manifest.samples.metadata, files=manifest.files)
    if not manifest.format:
        return {}
    from replica.datasets.content.tables.table import Table

    def refuse(file: File) -> NoReturn:
        raise ContentError(f"the manifest does not describe {file.name}")

    try:
        schema = Table(manifest, refuse).schema
    except ContentError as error:
        _log.warning("the types of the columns were not compared: %s", error)
        return {}
    # The same text has another Arrow type when it comes from another library.
    return {field.name: str(field.type).replace("large_", "") for field in schema}
