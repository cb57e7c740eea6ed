"""Class labels from directory names, such as ``train/cat/1.png``, by the conventions of Hugging Face `datasets`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from synod.datasets.content.layouts.splits import Splits, names_split
from synod.datasets.content.options import Warn
from synod.datasets.content.tables.formats import TableFile

LABEL_TYPES: Final = {"label": "int64", "label_name": "string"}
"""The Arrow types of the columns that a class adds."""

SNIFFED_FILES: Final = 50
SNIFFED_BYTES: Final = 4096


def find_classes(names: Sequence[str], splits: Splits, warn: Warn, *, forced: bool) -> dict[str, str]:
    """Return the class of each directory that holds some of the files; empty if directories are not classes.

    Unless ``forced``, there must be several classes, all at one depth. A directory that names a split is no class.
    """
    split_of = {name.rpartition("/")[0]: split for split, members in splits.items() for name in members}
    paths = {}
    for directory in {name.rpartition("/")[0] for name in names}:
        parts = paths[directory] = directory.split("/") if directory else []
        if (split := split_of.get(directory)) and (named := [part for part in parts if names_split(part, split)]):
            parts.remove(named[0])
    if not forced and len(set(map(tuple, paths.values()))) < 2:
        return {}
    if not forced and len(set(map(len, paths.values()))) > 1:
        warn("the files are at different depths, so their directories give no labels: set labels to true or false")
        return {}
    # The class of cat/images/1.png is cat.
    while len(set(map(tuple, paths.values()))) > 1 and len({tuple(parts[-1:]) for parts in paths.values()}) == 1:
        paths = {directory: parts[:-1] for directory, parts in paths.items()}
    return {directory: parts[-1] for directory, parts in sorted(paths.items()) if parts}


class ClassLabels:
    """The label columns of files, given the result of `find_classes`."""

    def __init__(self, classes: dict[str, str]) -> None:
        self._classes = classes
        self.names = tuple(sorted(set(classes.values())))
        self._numbers = {name: number for number, name in enumerate(self.names)}

    def of(self, file_name: str) -> dict[str, Any]:
        """Return a file's columns. They are null outside the class directories."""
        name = self._classes.get(file_name.rpartition("/")[0])
        return {"label": self._numbers.get(name or ""), "label_name": name} if self._classes else {}

    def columns(self, file_names: Sequence[str]) -> dict[str, Any]:
        """Return the columns of several files as Arrow arrays."""
        import pyarrow as pa

        rows = [self.of(name) for name in file_names] if self._classes else []
        return {
            name: pa.array([row[name] for row in rows], kind) for name, kind in LABEL_TYPES.items() if self._classes
        }


def is_prose(files: Sequence[TableFile]) -> bool:
    """Return False if text files begin like parts of one table: with one header, with tabs, or with numbers."""
    lines = []
    for file in files[:: max(len(files) // SNIFFED_FILES, 1)]:
        with file.open() as stream:
            lines += stream.read(SNIFFED_BYTES).splitlines()[:1]
    header = len(lines) > 1 and len(set(lines)) == 1 and re.search(rb"[,;|]\S", lines[0])
    return not header and not all(b"\t" in line or re.fullmatch(rb"[-+\d.eE,;| ]+", line) for line in lines)
