"""The annotations and splits of a package: which of them apply to its samples, and by which key.

A table's rows are keyed by columns. Files are keyed by their relative path, or by a column of their metadata.
A split, or a table of annotations, that cannot be applied raises `WrongKey`: reading on would yield other samples than
the package describes. An annotation without any key, such as a list of classes, is not about single samples.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.text.asset_names import part_name
from synod.datasets.content.manifest import MANIFEST, PATH, Manifest
from synod.datasets.content.tables.joins import JoinedTable
from synod.datasets.interfaces import ANNOTATION, SPLIT, is_report
from synod.filestore.errors import ContentError, WrongKey, warn_about

if TYPE_CHECKING:
    from synod.datasets.content.tables.table import Table

PATH_COLUMNS: Final = ("name", "file_name", "filename", "file", "path", "file_path", "filepath")
"""In a part without a key, the first of these columns names the files."""


class Part(Protocol):
    """What a package needs of the `Data` of an annotation or a split."""

    @property
    def artifact(self) -> Any: ...

    @property
    def manifest(self) -> Manifest: ...

    @property
    def is_table(self) -> bool: ...

    def _all_rows(self) -> Any: ...


def join_to_rows(parts: Mapping[str, Part], rows: Table, key: tuple[str, ...]) -> list[JoinedTable]:
    """Return the joins for a table with this key. One of several files may also be keyed by path. Raises `WrongKey`."""
    columns, paths = rows.schema.names, rows.file_names
    taken, found = list(columns), []
    for label, (part, table) in _read_tables(parts).items():
        if _skip_keyless(label, part, table, key, paths if len(paths) > 1 and not key else []):
            continue
        own = part.manifest.key or key
        named = own or _path_key(table)
        if len(paths) > 1 and len(named) == 1 and named[0] in set(table.column_names) - set(columns):
            found.append(_join_by_path(label, part, table, named, taken, samples=pa.table({PATH: paths})))
            continue
        if not own:
            raise _refusal(label, "neither it nor the data set has a key. Publish it again with key= (--key)")
        for names, owner in ((table.column_names, "it"), (columns, "the data set")):
            if missing := [name for name in own if name not in names]:
                raise _refusal(label, f"{owner} has no column {missing[0]!r}. Publish it with a key that both have")
        found.append(_join(label, part, table, own, taken))
    return found


def join_to_files(parts: Mapping[str, Part], samples: Any) -> list[JoinedTable]:
    """Return the joins for files, given the table of `FileSamples.describe`. Raises `WrongKey`."""
    taken, found = [*samples.column_names, "name", "content"], []
    for label, (part, table) in _read_tables(parts).items():
        shared = tuple(name for name in _path_key(table) if name in samples.column_names)
        if _skip_keyless(label, part, table, shared, samples.column(PATH).to_pylist()):
            continue
        if not (key := part.manifest.key or _path_key(table)):
            raise _refusal(label, "no column names the files. Publish it again with key= (--key)")
        if set(key) <= set(samples.column_names):
            found.append(_check_matches(_join(label, part, table, key, taken), samples))
        else:
            found.append(_join_by_path(label, part, table, key, taken, samples=samples))
    return found


def _skip_keyless(label: str, part: Part, table: Any, key: tuple[str, ...], paths: list[str]) -> bool:
    """Warn and return True for an annotation with no key of its own, no column of the samples' key, and no paths."""
    if part.artifact.type == SPLIT or part.manifest.key or set(key) & set(table.column_names):
        return False
    if paths and (named := _path_key(table)):
        suffixes = {posixpath.splitext(path)[1].lower() for path in paths}
        if any(posixpath.splitext(str(each))[1].lower() in suffixes for each in table.column(named[0]).to_pylist()):
            return False
    warn_about(label, "this annotation has no key, and is not joined: read it in parts, or publish it with key=")
    return True


def describe_unassigned(
    joins: list[JoinedTable], read: Callable[[list[str]], Iterable[Any]], outdated: Collection[str]
) -> list[str]:
    """Describe the samples that are in no split. ``read`` yields some columns of all samples.

    A split of only keys is meant to omit samples, unless it is ``outdated``: made for another version of the data.
    """
    groups = [[each] for each in joins if each.is_split and each.names]
    lists = [each for each in joins if each.is_split and not each.names]
    if any(each.label in outdated for each in lists):
        groups.append(lists)
    messages = []
    for group in groups:
        total, omitted, example = 0, 0, ""
        for batch in read(list(dict.fromkeys(name for each in group for name in each.key))):
            absent = batch.filter(np.all([np.asarray(each.find(batch).is_null()) for each in group], axis=0))
            total, omitted = total + len(batch), omitted + len(absent)
            if len(absent) and not example:
                example = _first_key(group[0], absent)
        if omitted:
            labels = " or ".join(each.label for each in group)
            messages.append(
                f"{omitted:,} of {total:,} samples, such as {example}, are in no split of {labels}. "
                "To use them, publish a split of this version of the data set, and package that"
            )
    return messages


def _path_key(table: Any) -> tuple[str, ...]:
    names = table.column_names
    return tuple(names if len(names) == 1 else [name for name in PATH_COLUMNS if name in names][:1])


def _join_by_path(
    label: str, part: Part, table: Any, key: tuple[str, ...], taken: list[str], *, samples: Any
) -> JoinedTable:
    paths = table.column(key[0]).to_pylist()
    if len(key) > 1 or not all(isinstance(each, str) for each in paths):
        raise _refusal(label, f"files are keyed by relative path, and its key is {', '.join(key)}")
    column = pa.array(_normalize(paths, set(samples.column(PATH).to_pylist())), pa.string())
    keyed = table.set_column(table.column_names.index(key[0]), PATH, column)
    return _check_matches(_join(label, part, keyed, (PATH,), taken), samples)


def _normalize(paths: list[str], known: set[str]) -> list[str]:
    return [path if path in known else posixpath.normpath(path.replace("\\", "/")) for path in paths]


def _check_matches(joined: JoinedTable, samples: Any) -> JoinedTable:
    """Refuse a part that names none of the files, and warn of one that also names others."""
    unmatched = joined.unmatched(samples)
    if not len(unmatched) or not len(samples):
        return joined
    given, expected = _first_key(joined, unmatched), _first_key(joined, samples)
    if len(unmatched) == joined.key_count:
        raise _refusal(joined.label, f"it names {given}, and none of the files, such as {expected}")
    warn_about(joined.label, f"{len(unmatched)} of its keys name no sample of the data set, such as {given}")
    return joined


def check_row_matches(joins: list[JoinedTable], rows: Table) -> None:
    """After a scan, refuse a split that names none of the table's rows, and warn of such an annotation.

    A filtered scan may have skipped the rows that a part names, so its key is then read up to the first match.
    """
    for each in joins:
        if not each.has_matched and (example := _unmatched_row(each, rows)) is not None:
            given, expected = _first_key(each, each.unmatched(example)), _first_key(each, example)
            reason = f"it names {given}, and none of the rows, such as {expected}"
            if each.is_split:
                raise _refusal(each.label, reason)
            warn_about(each.label, reason)


def _unmatched_row(joined: JoinedTable, rows: Table) -> Any:
    """Return the key of one of the table's rows if the part names none of them, and otherwise None."""
    example = None
    for batch in rows.batches(list(joined.key)):
        if joined.find(batch).null_count < len(batch):
            return None
        if example is None and len(batch):
            example = batch.slice(0, 1)
    return example


def require_named(joins: list[JoinedTable], batch: Any) -> None:
    """Refuse to yield a sample that a split may or may not mean to leave out."""
    for each in joins:
        if each.must_name_all and (positions := each.find(batch)).null_count:
            omitted = _first_key(each, batch.filter(positions.is_null()))
            raise _refusal(
                each.label,
                f"it has columns besides its key, and does not name {omitted}. "
                "To leave such samples out, publish only the key as the split, and the other columns as an annotation. "
                "If a column assigns samples to splits, call it 'split'",
            )


def _first_key(joined: JoinedTable, table: Any) -> str:
    return ", ".join(repr(table.column(name)[0].as_py()) for name in joined.key)


def _join(label: str, part: Part, table: Any, key: tuple[str, ...], taken: list[str]) -> JoinedTable:
    joined = JoinedTable(table, key, label, taken, is_split=part.artifact.type == SPLIT, unique=part.manifest.unique)
    taken += joined.names
    return joined


def _read_tables(parts: Mapping[str, Part]) -> dict[str, tuple[Part, Any]]:
    """Read the splits, and those annotations that are tables."""
    found = {}
    for label, part in parts.items():
        artifact = part.artifact
        if artifact.type == SPLIT and not artifact.uri:
            raise _refusal(label, "it has no data. Publish it with its samples' keys, or open the data set itself")
        if artifact.type == SPLIT:
            try:
                found[label] = part, part._all_rows()
            except ContentError as error:
                if MANIFEST in artifact.custom and not isinstance(error, ValueError):
                    raise  # the location failed
                raise _refusal(label, str(error)) from error
        elif artifact.type == ANNOTATION and artifact.uri and not is_report(artifact):
            if MANIFEST in artifact.custom and part.is_table:
                found[label] = part, part._all_rows()
            else:
                warn_about(label, "this annotation was not published as a table, and is not joined: read it in parts")
    return found


def _refusal(label: str, reason: str) -> WrongKey:
    return WrongKey(f"{label} cannot be applied to the package's data set: {reason}")


def named_splits(joins: list[JoinedTable]) -> dict[str, str]:
    """Return the label of the part that defines each split that can be selected by name.

    A part names splits by the values of its split column. Several parts of only keys are splits under their own names.
    If two parts use one name, each is prefixed like a clashing column.
    """
    lists = [each for each in joins if each.is_split and not each.names]
    pairs = [(part_name(each.label), each.label) for each in lists if len(lists) > 1]
    pairs += [(name, each.label) for each in joins for name in each.split_names]
    names = [name for name, _ in pairs]
    return {name if names.count(name) == 1 else f"{part_name(label)}.{name}": label for name, label in pairs}


def select_split(joins: list[JoinedTable], name: str) -> list[JoinedTable]:
    """Return the joins that yield one of `named_splits`."""
    label = named_splits(joins)[name]
    chosen = next(each for each in joins if each.label == label)
    if not chosen.names:
        return [each for each in joins if each is chosen or each.names or not each.is_split]
    value = name if name in chosen.split_names else name.removeprefix(f"{part_name(label)}.")
    return [each.only(value) if each is chosen else each for each in joins]


def apply(joins: list[JoinedTable], samples: Any) -> tuple[Any, Any]:
    """Return the positions of the selected files among ``samples``, and the columns that the joins add to them."""
    position = f"{PATH} position"
    table = samples.append_column(position, pc.cumulative_sum(pa.repeat(pa.scalar(1), len(samples)), start=-1))
    batch = pa.record_batch([column.combine_chunks() for column in table.columns], table.column_names)
    for each in joins:
        batch = each.join(batch)
    require_named(joins, batch)
    return batch.column(position).to_numpy(), batch.select([name for each in joins for name in each.names])
