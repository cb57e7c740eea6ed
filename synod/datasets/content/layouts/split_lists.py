"""Files that list the media of a split, such as Pascal VOC's ``train.txt``, or a ``train.csv`` beside ``images/``."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from synod.datasets.content.connectors.registry import FileWarn
from synod.datasets.content.layouts.splits import KEYWORDS, Splits, is_named_as_split, names_split
from synod.datasets.content.tables.formats import SUFFIXES, TableFile, suffix_of
from synod.filestore.errors import NotATable

_ID_COLUMN: Final = re.compile(r"(?i)id|(?:image|img|file|photo|audio|video|clip)[ _]?(?:id|name)?|f?name")
"""Numbers name files only in such a column. A class number would match ``1.png`` too."""


def find_lists(names: Sequence[str], warn: FileWarn) -> dict[str, str]:
    """Return the file that lists each split. Of several sets of lists, tables come first, then Pascal VOC's main."""
    groups: dict[tuple[str, str], dict[str, str]] = {}
    for name in filter(is_named_as_split, names):
        directory, base = posixpath.split(name)
        if suffix_of(name) in SUFFIXES:
            split = next(each for each in KEYWORDS if names_split(base.partition(".")[0], each))
            if names_split(posixpath.basename(directory), split):
                directory = posixpath.dirname(directory)
            groups.setdefault((directory, suffix_of(name)), {})[split] = name
    if not groups:
        return {}
    chosen = groups[min(groups, key=lambda group: (group[1] == "txt", not group[0].endswith("Main"), group))]
    if len(groups) > 1:
        warn("", f"of several lists, {', '.join(chosen.values())} give the splits: publish others with --kind split")
    return {split: chosen[split] for split in KEYWORDS if split in chosen}


class MediaIndex:
    """Finds a media file by the end of its path, with or without its suffix."""

    def __init__(self, media: Sequence[str], splits: Splits) -> None:
        split_of = {name: split for split, members in splits.items() for name in members}
        self._files: dict[tuple[str, str], str | None] = {}
        """By split and ending; None if several files have that ending."""
        for name in media:
            for ending in (*_endings(name), *_endings(posixpath.splitext(name)[0])):
                for split in {"", split_of.get(name, "")}:
                    self._files[split, ending] = None if (split, ending) in self._files else name

    def find(self, entry: object, split: str) -> str | None:
        """Return the one file that an entry of a split's list names. The entry may be a path on another machine."""
        for ending in _endings(str(entry).replace("\\", "/")):
            if found := self._files.get((split, ending)) or self._files.get(("", ending)):
                return found
        return None

    def read_lines(self, file: TableFile, encoding: str | None, warn: FileWarn) -> list[str | None]:
        """Return the file that each line of a text names. Raises `NotATable` if most name none."""
        with file.open_text(file.find_encoding(encoding)) as text:
            lines = text.read().splitlines()
        found, has_more_words = [], False
        for line in filter(None, map(str.strip, lines)):
            name = self.find(line, file.split)
            if name is None:
                name = self.find(line.split()[0], file.split)
                has_more_words |= name is not None
            found.append(name)
        if 2 * found.count(None) > len(found):
            raise NotATable(f"most lines of {file.name} name no single file")
        if has_more_words:
            warn(file.name, "only the first word of each line is read: publish the others as an annotation")
        return found

    def read_column(self, columns: Mapping[str, list[Any]], split: str) -> list[str | None]:
        """Return the file that each row of a table names. Raises `NotATable` unless that is unambiguous."""
        candidates = set()
        for column, values in columns.items():
            if _ID_COLUMN.fullmatch(column) or any(isinstance(value, str) for value in values):
                found = tuple(self.find(value, split) for value in values)
                if 2 * found.count(None) <= len(found):
                    candidates.add(found)
        if len(candidates) != 1:
            raise NotATable("several columns name files" if candidates else "no column names the files")
        return list(candidates.pop())


def _endings(path: str) -> Iterator[str]:
    while path:
        yield path
        path = path.partition("/")[2]
