"""Discovery of the table in a version's files: which files hold rows, in which format, and in which splits."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Literal

from msgspec.structs import replace

from replica.text.plurals import counted
from synod.datasets.content.connectors.registry import connector_class
from synod.datasets.content.layouts.class_directories import find_classes, is_prose
from synod.datasets.content.layouts.media_layouts import MediaFinder
from synod.datasets.content.layouts.partitions import partition_types
from synod.datasets.content.layouts.sample_discovery import SampleFinder, is_media, media_files, metadata_files
from synod.datasets.content.layouts.splits import (
    SEVERAL_SPLITS,
    Splits,
    is_named_as_split,
    splits_above_classes,
    splits_by_card,
    splits_by_name,
)
from synod.datasets.content.manifest import (
    CORRECTED_LAYOUT,
    DECIDED_LAYOUT,
    LABELLED_LAYOUT,
    MEDIA_LAYOUT,
    PARSED_LAYOUT,
    UNLABELLED_LAYOUT,
    Manifest,
    SampleLayout,
    TableLayout,
)
from synod.datasets.content.options import ReadOptions, describe_guess, is_clock_format, is_guess, is_parsed_type
from synod.datasets.content.tables.formats import SUFFIXES, UNSUPPORTED, TableFile, suffix_of
from synod.filestore.errors import MissingLibrary, NotATable
from synod.filestore.files import File
from synod.filestore.listing import abbreviate

WARNINGS_MAX: Final = 20
CARD_BYTES_MAX: Final = 4 << 20

_NO_CLASSES: Final = "labels is set, but the files are not in class directories"

_AUXILIARY: Final = re.compile(
    r"(?:^|/)(?:\.|_[^/=.]*$|_(?:temporary|delta_log|spark_metadata)/)"  # hidden files, and markers such as _SUCCESS
    r"|(?:^|/)(?i:readme|licen[sc]e|notice|citation|changelog)(?:\.(?:md|txt|rst|cff))?$"
    r"|(?:^|/)(?:dataset_infos?|dataset_dict)\.json$|\.crc$|_\$folder\$$"
    r"|(?:^|/)~\$[^/]*\.(?i:xls|doc|ppt)\w?$"  # Office's lock file of an open document
)
_ARCHIVE: Final = re.compile(r"(?i)(.+)\.(?:tar(?:\.\w+)?|tgz|7z|rar)")
_JSON_ROWS: Final = re.compile(rb"\A(?:\xef\xbb\xbf)?\s*\[\s*\{|\}\r?\n\{")
"""A list of objects, or one object on each line."""
_UNDERSCORED: Final = re.compile(r"(?:^|/)_[^/=]*(?:/|$)")
"""Not part of a table, as in pyarrow; _year=2023 is a partition. Among images, _DSC0001.JPG is a sample."""
_COMPANION: Final = re.compile(r"(?:^|/)(?:(?:state|config)\.json|cache-[0-9a-f]{16}[^/]*\.arrow)$|\.(?:md|py)$")
"""Files that `datasets` stores next to a table. They count as data if there is no table."""


def is_auxiliary(name: str) -> bool:
    """Return True for a directory's documentation, markers and checksums, which are neither rows nor samples."""
    return _AUXILIARY.search(name) is not None


class Warnings:
    """Warnings by message, so that a guess about many files is reported once."""

    def __init__(self) -> None:
        self._files: dict[str, list[str]] = {}

    def add(self, file: str, message: str) -> None:
        """Record a warning about a file, or about all of them if the name is empty."""
        self._files.setdefault(message, []).extend([file] if file else [])

    def messages(self) -> tuple[str, ...]:
        """Return up to `WARNINGS_MAX` messages, followed by a count of the rest."""
        lines = [f"{abbreviate(files, 3)}: {message}" if files else message for message, files in self._files.items()]
        lines.sort(key=is_guess, reverse=True)  # publishing must see a guess, however many other messages there are
        more = len(lines) - WARNINGS_MAX
        return (*lines[:WARNINGS_MAX], *([f"and {counted(more, 'more warning')}"] if more > 0 else []))


Omission = Literal["format", "underscore", "split"]
"""Why a file is not in a table: it has another format, its name begins with an underscore, or it is in no split."""


@dataclass(slots=True)
class Selection:
    """The files that form a table."""

    format: str
    names: list[str]
    splits: Splits = field(default_factory=dict)
    classes: dict[str, str] = field(default_factory=dict)
    left_out: dict[str, Omission] = field(default_factory=dict)
    """The files that no data set card excludes, and that are not read all the same."""


def describe(
    files: Sequence[File],
    open_file: Callable[[File], Any],
    options: ReadOptions,
    *,
    directory: bool,
    find_labels: bool = True,
    extends: Manifest | None = None,
) -> Manifest:
    """Build the manifest of some files, including their table if they form one. Reads the table once.

    ``find_labels`` is False for the versions of releases that knew neither class directories nor metadata files.
    ``extends`` describes some of the files already. They are not read again if the others fit its table.

    Raises:
        NotATable: the files should be a table and cannot be read. A directory that also holds other files is
            described without a table instead, with a warning, unless options were given.
    """
    plain = Manifest(
        layout=_lowest_layout(options), files=tuple(files), options=replace(options, format="files", earlier_types={})
    )
    if options.format == "files" and not options.labels:
        return plain
    warnings = Warnings()
    openers = {file.name: partial(open_file, file) for file in files}
    find_labels = find_labels and directory and options.labels is not False
    try:
        if find_labels and (samples := _find_samples(replace(plain, options=options), open_file, warnings)):
            return replace(
                plain, layout=_lowest_layout(options, samples), samples=samples, warnings=warnings.messages()
            )
        if options.labels and (options.format == "files" or not directory):
            raise NotATable(_NO_CLASSES)
        select = partial(_select_in_directory, find_labels=find_labels) if directory else _select_file
        if (selection := select(openers, options, warnings)) is None:
            if options.labels:
                raise NotATable(_NO_CLASSES)
            if replace(options, labels=None, splits=None, earlier_types={}) != ReadOptions():
                raise NotATable(f"the format of {abbreviate(list(openers))} is unknown: set the option format")
            return replace(plain, warnings=warnings.messages())
        if find_labels:
            _label_table(selection, openers, options, warnings)
        whole = replace(plain, options=options)
        extended = extends and _extend_table(extends, whole, selection, open_file, warnings)
        manifest = extended or _describe_table(whole, selection, open_file, warnings)
    except NotATable as error:
        uniform = len({SUFFIXES.get(suffix_of(name)) for name in openers}) == 1
        if uniform or options != ReadOptions():
            raise
        return replace(plain, warnings=(f"these are files without a table, because {error}",))
    return replace(manifest, warnings=warnings.messages())


def find_left_out(manifest: Manifest, open_file: Callable[[File], Any]) -> dict[str, Omission]:
    """Return the files that may hold rows, and that the table of a manifest from `describe` leaves out."""
    if manifest.table is None or len(manifest.table.members) == len(manifest.files):
        return {}
    openers, options = {file.name: partial(open_file, file) for file in manifest.files}, manifest.options
    selection = _select_in_directory(openers, options, Warnings(), find_labels=options.labels is not False)
    left_out = selection.left_out.items() if selection else ()
    return {name: why for name, why in left_out if why != "format" or _holds_rows(TableFile(name, openers[name]))}


def _holds_rows(file: TableFile) -> bool:
    """Return True for a table. Beside one, a .txt is a note, and a .json of one object is a description."""
    if (suffix := suffix_of(file.name)) != "json":
        return suffix != "txt" and (suffix in SUFFIXES or suffix in UNSUPPORTED)
    with file.open() as stream:
        return _JSON_ROWS.search(stream.read(CARD_BYTES_MAX)) is not None


def _lowest_layout(options: ReadOptions, samples: SampleLayout | None = None) -> int:
    if options.century is not None or any(map(is_clock_format, options.types.values())):
        return DECIDED_LAYOUT
    if samples is not None and samples.metadata is not None and samples.metadata.layout >= CORRECTED_LAYOUT:
        return samples.metadata.layout
    if any(map(is_parsed_type, options.types.values())):
        return PARSED_LAYOUT
    if options.missing is not None or (samples is not None and (samples.listed or samples.companions)):
        return MEDIA_LAYOUT
    return UNLABELLED_LAYOUT if options.labels is None and samples is None else LABELLED_LAYOUT


def _find_samples(manifest: Manifest, open_file: Callable[[File], Any], warnings: Warnings) -> SampleLayout | None:
    """Return the labelled files of a directory, or None if it holds a table or has no labels."""
    options, files = manifest.options, {file.name: file for file in manifest.files}
    names = [name for name in files if _is_data(name) and "__MACOSX/" not in name]
    if not _may_be_samples(names, options):
        return None
    any_file = _labels_any_file(names, options)
    splits: Splits | None = {} if options.splits is False else None
    if splits is None and "README.md" in files:
        with open_file(files["README.md"]) as card:
            splits = splits_by_card(card.read(CARD_BYTES_MAX), names, options.config)
    if splits:
        names = _declared_files(names, splits)
    elif options.config is not None:
        return None
    tables, media = metadata_files(names), media_files(names)
    if not (tables or splits or options.labels):
        describe_lists = partial(_describe_lists, manifest, open_file, warnings)
        if samples := MediaFinder(manifest, open_file, describe_lists, warnings.add).find(names):
            return samples
    if splits is None:
        splits = splits_above_classes(names) or splits_above_classes(media)
    finder = SampleFinder(manifest.files, names, splits, warnings.add)
    if tables and not options.labels:
        try:
            return finder.by_metadata(_describe_metadata(manifest, tables, open_file, warnings), open_file)
        except (NotATable, MissingLibrary) as error:
            warnings.add(tables[0], f"not joined to the files, because {error}: fix that, or set labels to false")
    return finder.by_class(media or (names if any_file else []), forced=bool(options.labels))


def _is_data(name: str) -> bool:
    return not (is_auxiliary(name) or _COMPANION.search(name))


def _may_be_samples(names: list[str], options: ReadOptions) -> bool:
    if options.format not in {None, "files"}:
        return False
    return bool(_labels_any_file(names, options) or metadata_files(names) or any(map(is_media, names)))


def _labels_any_file(names: list[str], options: ReadOptions) -> bool:
    """Return True if files other than media can be samples: labels were requested, and no table is read."""
    return bool(options.labels) and (
        options.format == "files" or not any(suffix_of(name) in SUFFIXES for name in names)
    )


def _declared_files(names: list[str], splits: Splits) -> list[str]:
    """Return the files of the splits, and the metadata files beside or above them."""
    declared = {name for members in splits.values() for name in members}
    beside = [n for n in metadata_files(names) if any(d.startswith(n[: n.rfind("/") + 1]) for d in declared)]
    return sorted(declared.union(beside))


def _describe_metadata(
    manifest: Manifest, tables: list[str], open_file: Callable[[File], Any], warnings: Warnings
) -> Manifest:
    """Describe the samples' metadata files as one table. Raises `NotATable` or `MissingLibrary`."""
    options, formats = manifest.options, {SUFFIXES[suffix_of(name)] for name in tables}
    if len(formats) > 1:
        raise NotATable("the metadata files differ in format")
    if formats == {"csv"} and options.header is None and not options.names:
        manifest = replace(manifest, options=replace(options, header=True))
    return _describe_table(manifest, Selection(formats.pop(), tables), open_file, warnings)


def _describe_lists(
    manifest: Manifest, open_file: Callable[[File], Any], warnings: Warnings, lists: dict[str, str]
) -> Manifest:
    names = list(lists.values())
    selection = Selection(SUFFIXES[suffix_of(names[0])], names, {split: [name] for split, name in lists.items()})
    return _describe_table(manifest, selection, open_file, warnings)


def _label_table(selection: Selection, openers: Mapping[str, Any], options: ReadOptions, warnings: Warnings) -> None:
    """Add the classes of text files to a selection, and those of other tables on request."""
    names, forced = selection.names, bool(options.labels)
    if partition_types(names) and not forced:
        return
    parsed = replace(options, labels=None, splits=None, config=None, encoding=None) != ReadOptions()
    text = selection.format == "text" or (not parsed and all(suffix_of(name) == "txt" for name in names))
    classes = find_classes(
        names, selection.splits, partial(warnings.add, "") if text else lambda _: None, forced=forced
    )
    if forced and not classes:
        raise NotATable(_NO_CLASSES)
    if classes and text and is_prose([TableFile(name, openers[name]) for name in names]):
        selection.format = "text"
    if forced or selection.format == "text":
        selection.classes = classes
    elif classes:
        directories = abbreviate(sorted(set(classes.values())), 3)
        warnings.add("", f"the rows do not say which of {directories} they are from: set labels to true or false")


def _describe_table(
    manifest: Manifest, selection: Selection, open_file: Callable[[File], Any], warnings: Warnings
) -> Manifest:
    connector = connector_class(selection.format)
    from synod.datasets.content.tables.type_decision import decide_types

    index = {file.name: number for number, file in enumerate(manifest.files)}
    split_of = {name: split for split, names in selection.splits.items() for name in names}
    members = [
        TableFile(name, partial(open_file, manifest.files[index[name]]), split_of.get(name, ""))
        for name in selection.names
    ]
    options = replace(manifest.options, format="text") if selection.format == "text" else manifest.options
    form, rows = connector.learn(members, options, warnings.add)
    layout = replace(_lay_out(manifest, selection), rows=tuple(rows))
    if selection.classes:
        manifest = replace(manifest, layout=max(manifest.layout, LABELLED_LAYOUT))
    return decide_types(replace(manifest, format=selection.format, form=form, table=layout), open_file, warnings.add)


def _lay_out(manifest: Manifest, selection: Selection) -> TableLayout:
    """Return what the names of the files say about their table."""
    index = {file.name: number for number, file in enumerate(manifest.files)}
    position = {name: number for number, name in enumerate(selection.names)}
    return TableLayout(
        members=tuple(index[name] for name in selection.names),
        rows=(),
        splits={split: tuple(position[name] for name in names) for split, names in selection.splits.items()},
        partitions=partition_types(selection.names),
        classes=selection.classes,
    )


def _extend_table(
    stored: Manifest, manifest: Manifest, selection: Selection, open_file: Callable[[File], Any], warnings: Warnings
) -> Manifest | None:
    """Describe a table by reading only the files that ``stored`` lacks; None if that does not suffice."""
    from synod.datasets.content.layouts.extension import join_tables, unchanged_members

    kept = unchanged_members(stored, manifest)
    names = [name for name in selection.names if name not in kept]
    if len(names) == len(selection.names):
        return None
    # One file at least is read, so that a connector describes the table.
    part, own = Selection(selection.format, names or selection.names[:1], classes=selection.classes), Warnings()
    try:
        added = _describe_table(manifest, part, open_file, own)
    except NotATable:
        return None  # it may fit together with the others, as an empty file does
    if joined := join_tables(stored, added, selection.names, _lay_out(manifest, selection)):
        for message in own.messages():
            warnings.add("", message)
    return joined


def _select_file(openers: Mapping[str, Any], options: ReadOptions, warnings: Warnings) -> Selection | None:
    ((name, opener),) = openers.items()
    suffix = suffix_of(name)
    found = options.format or SUFFIXES.get(suffix)
    if not found and (options.separator or options.header is not None or options.names):
        found = "csv"
    if not found and suffix in {"", "php", "aspx", "data", "dat"}:
        found = TableFile(name, opener).sniff()
        if found in {"csv", "json"} and not name.lower().endswith(".zip"):
            try:
                connector_class(found).learn([TableFile(name, opener)], options, lambda *_: None)
            except NotATable as error:
                warnings.add("", f"this is a file without a table, because {error}")
                return None
    if not found and suffix in UNSUPPORTED:
        warnings.add(name, "this format cannot be read as a table, only as bytes: convert it to Parquet")
    if not found and (archive := _ARCHIVE.fullmatch(name)) and suffix_of(archive[1]) in SUFFIXES:
        warnings.add(name, "a table in this kind of archive can be read only as bytes: unpack it")
    return Selection(found, [name]) if found else None


def _select_in_directory(
    openers: Mapping[str, Any], options: ReadOptions, warnings: Warnings, *, find_labels: bool
) -> Selection | None:
    """Choose the files and splits of a directory's table; None if it has no table. Raises `NotATable`."""
    names = [name for name in openers if _is_data(name) and not _UNDERSCORED.search(name)]
    declared = _read_declared_splits(names, openers, options, warnings)
    if declared is not None:
        names = list(dict.fromkeys(name for members in declared.values() for name in members))
    classified = []
    if find_labels and options.format is None and not options.labels:
        classified = _classified_texts(names)
    if classified:
        for name in sorted(set(names).difference(classified)):
            warnings.add(name, "not a text file of a class, and left out of the table: set labels to false to keep it")
        names = classified
    selection = _select_format(names, openers, options, warnings)
    if selection is None:
        return None
    if any(name.startswith("_delta_log/") for name in openers) and options.format is None:
        raise NotATable("a Delta Lake table keeps deleted rows in its files: export it, or set format to parquet")
    for name in filter(_UNDERSCORED.search, openers):
        if SUFFIXES.get(suffix_of(name)) == selection.format:
            warnings.add(name, "left out of the table, as every name that begins with an underscore is")
            if declared is None and _is_data(name):
                selection.left_out[name] = "underscore"
    if options.splits is not False:
        _assign_splits(selection, declared, openers, has_classes=bool(classified))
        _keep_assigned(selection, warnings, is_declared=declared is not None)
    return selection


def _read_declared_splits(
    names: list[str], openers: Mapping[str, Any], options: ReadOptions, warnings: Warnings
) -> Splits | None:
    """Return the splits that README.md declares and that have files, or None if it declares none."""
    declared = None
    if "README.md" in openers and options.splits is not False:
        with openers["README.md"]() as card:
            declared = splits_by_card(card.read(CARD_BYTES_MAX), names, options.config)
    if declared is not None:
        for split in [split for split, members in declared.items() if not members]:
            warnings.add("README.md", f"no file matches the split {split!r}")
            del declared[split]
    elif options.config is not None:
        raise NotATable(f"there is no README.md that declares the configuration {options.config!r}")
    return declared


def _assign_splits(
    selection: Selection, declared: Splits | None, openers: Mapping[str, Any], *, has_classes: bool
) -> None:
    if declared is not None:
        chosen = set(selection.names)
        selection.splits = {split: [name for name in names if name in chosen] for split, names in declared.items()}
    elif "dataset_dict.json" in openers:  # written by DatasetDict.save_to_disk: one directory per split
        for name in selection.names:
            selection.splits.setdefault(name.partition("/")[0], []).append(name)
    elif has_classes:
        selection.splits = splits_above_classes(selection.names)
    else:
        selection.splits = splits_by_name(selection.names)


def _keep_assigned(selection: Selection, warnings: Warnings, *, is_declared: bool) -> None:
    """If there are splits, drop the files that are in none. Warn of every file whose split is in doubt."""
    if selection.splits:
        assigned = Counter(name for members in selection.splits.values() for name in members)
        for name in selection.names:
            if assigned[name] > 1 and not is_declared:
                warnings.add(name, SEVERAL_SPLITS)
            if name not in assigned:
                warnings.add(name, "in no split, and left out of the table: set splits to false to read all files")
                selection.left_out[name] = "split"
        selection.names = [name for name in selection.names if name in assigned]
    else:
        for name in filter(is_named_as_split, selection.names):
            reading = "named like a split, and merged with files that are not"
            warnings.add(name, describe_guess(reading, "rename them, or set splits to false (--no-splits) to confirm"))


def _classified_texts(names: Sequence[str]) -> list[str]:
    """Return the text files if most files are, and they are in class directories."""
    texts = [name for name in names if suffix_of(name) == "txt"]
    if 2 * len(texts) <= len(names) or partition_types(texts):
        return []
    return texts if find_classes(texts, splits_above_classes(texts), lambda _: None, forced=False) else []


def _select_format(
    names: list[str], openers: Mapping[str, Any], options: ReadOptions, warnings: Warnings
) -> Selection | None:
    """Select the files of the given format, or else of the most common one."""
    suffixes = [suffix_of(name) for name in names]
    formats = [SUFFIXES.get(suffix, "") for suffix in suffixes]
    if options.format is not None:
        wanted = "csv" if options.format == "text" else options.format
        chosen = [name for name, found in zip(names, formats, strict=True) if found == wanted]
        others = (name for name, found in zip(names, formats, strict=True) if chosen and found != wanted)
        return Selection(options.format, chosen or names, left_out=dict.fromkeys(others, "format")) if names else None
    if names and not any(suffixes):  # Hive and Athena write Parquet without a suffix
        sniffed = TableFile(names[0], openers[names[0]]).sniff()
        return Selection(sniffed, names) if sniffed in {"parquet", "arrow"} else None
    if not (counted := Counter(filter(None, formats)).most_common(1)):
        if UNSUPPORTED.intersection(suffixes):
            warnings.add("", "this format cannot be read as a table, only as bytes: convert it to Parquet")
        return None
    ((found, count),) = counted
    # Beside other files, .txt and .json are captions and annotations rather than a table.
    tabular = any(
        kind == found and suffix not in {"txt", "json"} for kind, suffix in zip(formats, suffixes, strict=True)
    )
    if count < len(names) and not (tabular and 2 * count > len(names)):
        if tabular and 2 * count == len(names):
            warnings.add("", "these are files without a table, because their formats differ: set format to choose one")
        return None
    other_formats = [name for name, kind in zip(names, formats, strict=True) if kind != found]
    for name in other_formats:
        warnings.add(name, f"not {found}, and left out of the table: set format to confirm or change that")
    chosen = [name for name, kind in zip(names, formats, strict=True) if kind == found]
    return Selection(found, chosen, left_out=dict.fromkeys(other_formats, "format"))
