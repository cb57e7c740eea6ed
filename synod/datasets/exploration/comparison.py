"""`diff`: the samples, columns, distributions and files that differ between two versions.

Only each sample's key and a 64-bit hash of each of its cells are kept. The examples are looked up afterwards.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from itertools import compress
from typing import TYPE_CHECKING, Any, Final

from replica.extras import extra
from synod.datasets.content import ContentError, Data, WrongKey
from synod.datasets.content.manifest import PATH
from synod.datasets.exploration.results import Diff, SampleChange
from synod.filestore.sources import names_directory

if TYPE_CHECKING:
    from synod.datasets.exploration.sample_table import SampleTable
    from synod.datasets.exploration.workspace import Workspace

EXAMPLES: Final = 5

_LARGE: Final = re.compile(r"\blarge_(?=(?:string|binary|list)\b(?!:))")
"""Arrow's large types hold the same values as the others. pandas and Polars write them, and a CSV file does not."""

SORTED_KEYS_MAX: Final = 4_000_000
"""So many keys are shown to be unique by sorting their hashes in memory, which saves 6 % of a diff."""

_Example = tuple[int | None, int | None, list[str]]
"""A sample's position in each version, and the columns to show if it is in both."""


def diff(before: Data, after: Data, *, key: str | Iterable[str] | None = None, examples: int = EXAMPLES) -> Diff:
    """Compare the rows of two versions, or their files if they have no table. The order of samples does not matter.

    Args:
        before: What ``md.open`` returned, or one of its splits.
        after: The same for the other version, or another split of the same one.
        key: The columns that identify a sample. By default a version's own key, or the path of a file.
        examples: How many added, removed, changed, leaked and moved samples to return, each.

    Raises:
        WrongKey: The given key is not unique.
        ContentError: The data cannot be read, or only one version is a table.
    """
    with extra("data"):
        from synod.datasets.exploration.drift import measure_drift
        from synod.datasets.exploration.row_numbers import find_row_numbers
        from synod.datasets.exploration.sample_table import DIGEST, SampleTable
        from synod.datasets.exploration.workspace import open_workspace

    if examples < 0:
        raise ValueError(f"examples cannot be negative, and is {examples}")
    old, new = SampleTable(before), SampleTable(after)
    if old.unit != new.unit:
        raise ContentError(f"{before.name} has {old.unit} and {after.name} has {new.unit}, which cannot be compared")
    common = _intersection(new.schema.names, old.schema.names)
    if old.has_class_directories and new.has_class_directories:
        common.remove("label")  # a new class renumbers the later ones; label_name shows a change of class
    given = [key] if isinstance(key, str) else list(key or ())
    old.require(given)
    new.require(given)
    keys = given or next((list(each) for each in (new.key, old.key) if each and set(each) <= set(common)), [])
    with open_workspace() as space:
        space.unify_nested_types(old.schema, new.schema)
        comparison = _Comparison(space, old, new, common)
        try:
            counts, found = comparison.by_key(keys, examples) if keys else comparison.by_content(examples)
        except _RepeatedKey as error:
            if given:
                raise WrongKey(
                    f"two samples of {error} have the same {' and '.join(keys)}: choose another key"
                ) from None
            keys = []
            counts, found = comparison.by_content(examples)
        # A key is exempt from drift anyway, so it matters only where splits are compared.
        unknown = [name for name in common if name not in keys or old.splits or new.splits]
        row_numbers = [find_row_numbers(space, each, unknown) for each in (old, new)]
        overlaps = _find_overlaps(space, old, new, {*row_numbers[0], *row_numbers[1]}, examples)
        growing = {*keys, *_intersection(*row_numbers)}
        measured = [name for name in common if new.unit == "rows" or name not in {PATH, DIGEST}]
        drift = measure_drift(space, old, new, measured, growing)
        changes = _read_examples(space, old, new, found)
    return Diff(
        before=before.name,
        after=after.name,
        split=after.split_name,
        split_before=None if before.split_name == after.split_name else before.split_name,
        unit=new.unit,
        key=tuple(keys),
        files=_compare_files(before, after),
        examples=changes,
        drift=drift,
        **counts,
        **overlaps,
        **_compare_schemas(old.schema, new.schema),
    )


def _find_overlaps(
    space: Workspace, old: SampleTable, new: SampleTable, row_numbers: Collection[str], limit: int
) -> dict[str, Any]:
    """Return the fields of `Diff` about the samples that splits share or exchange."""
    from synod.datasets.exploration.overlap import find_moved, find_shared
    from synod.datasets.exploration.row_numbers import without_row_numbers

    content = _intersection(new.content(), old.content())
    if not content or not (old.splits or new.splits):
        return {}
    compared = without_row_numbers(content, row_numbers)
    found: dict[str, Any] = {"row_number_columns": tuple(name for name in content if name not in compared)}
    found["shared_before"], _ = find_shared(space, old, compared, 0)
    found["shared_after"], found["leaked_samples"] = find_shared(space, new, compared, limit)
    found["moved"], found["moved_samples"] = find_moved(space, old, new, compared, limit)
    empty = [each.empty_by_split(compared) for each in (old, new)]
    found["empty_columns"] = {
        split: tuple(name for name in compared if any(name in each.get(split, ()) for each in empty))
        for split in empty[0] | empty[1]
    }
    return found


def _intersection(names: Sequence[str], others: Sequence[str]) -> list[str]:
    known = set(others)
    return [name for name in names if name in known]


class _RepeatedKey(Exception):
    """The key is not unique in the version that the message names."""


class _Comparison:
    """Compares some columns of two versions in a workspace."""

    def __init__(self, space: Workspace, old: SampleTable, new: SampleTable, columns: Sequence[str]) -> None:
        self._space, self._old, self._new, self._columns = space, old, new, columns

    def _load(self, table: str, samples: SampleTable, keys: Sequence[str], values: Sequence[str]) -> int:
        """Create a table with the keys ``k0``… and the hashes ``h0``… of a version. Return its row count."""
        from synod.datasets.exploration.workspace import comparable_cells

        cells = comparable_cells([*keys, *values], self._old.schema, self._new.schema)
        stored = [f"{cell} AS k{n}" for n, cell in enumerate(cells[: len(keys)])]
        stored += [f"hash({cell}) AS h{n}" for n, cell in enumerate(cells[len(keys) :])]
        return self._space.load_view(table, samples, [*keys, *values], ["position", *stored])

    def _require_unique(self, table: str, samples: SampleTable, keys: Sequence[str], count: int) -> None:
        stored = ", ".join(f"k{n}" for n in range(len(keys)))
        if count <= SORTED_KEYS_MAX:
            hashes = self._space.array(f"SELECT hash({stored}) FROM {table}")
            hashes.sort()
            if (hashes[1:] != hashes[:-1]).all():
                return
        (distinct,) = self._space.row(f"SELECT count(*) FROM (SELECT DISTINCT {stored} FROM {table})")
        if distinct < count:
            self._space.drop("old", "new")
            raise _RepeatedKey(samples.data.name)

    def by_key(self, keys: Sequence[str], limit: int) -> tuple[dict[str, Any], list[_Example]]:
        """Count the differences between samples with the same key. Raises `_RepeatedKey`."""
        from synod.datasets.exploration.column_groups import column_groups

        space, count = self._space, 0
        by_column: dict[str, int] = {}
        changed_columns: dict[int, list[str]] = {}
        space.rows("CREATE TABLE pairs (a BIGINT, b BIGINT)")
        for number, group in enumerate(column_groups([name for name in self._columns if name not in keys])):
            old_count = self._load("old", self._old, keys, group)
            count = self._load("new", self._new, keys, group)
            if number == 0:
                self._require_unique("old", self._old, keys, old_count)
                self._require_unique("new", self._new, keys, count)
            self._find_changes(keys, group)
            sums = "".join(f", count(*) FILTER (d{n})" for n in range(len(group)))
            _, *counts = space.row(f"SELECT count(*){sums} FROM changes")
            by_column |= {name: times for name, times in zip(group, counts, strict=True) if times}
            # One of the first changed samples is also among the first of each group in which it has changed.
            for _, b, *flags in space.rows("FROM changes WHERE a + b IS NOT NULL ORDER BY b LIMIT ?", limit):
                changed_columns.setdefault(b, []).extend(compress(group, flags))
            space.rows("INSERT INTO pairs SELECT a, b FROM changes EXCEPT FROM pairs")
            space.drop("changes")
        kinds = "a IS NULL", "b IS NULL", "a + b IS NOT NULL"
        added, removed, changed = (space.row(f"SELECT count(*) FROM pairs WHERE {kind}")[0] for kind in kinds)
        examples = [
            (a, b, [*keys, *changed_columns.get(b, ())])
            for kind in kinds
            for a, b in space.rows(f"FROM pairs WHERE {kind} ORDER BY b, a LIMIT ?", limit)
        ]
        return _totals(count, added, removed, changed) | {"changed_by_column": by_column}, examples

    def _find_changes(self, keys: Sequence[str], values: Sequence[str]) -> None:
        """Replace ``old`` and ``new`` with ``changes``, which has both positions and the flags ``d0``…."""
        same = " AND ".join(f"old.k{n} IS NOT DISTINCT FROM new.k{n}" for n in range(len(keys)))
        differs = [f"old.h{n} <> new.h{n}" for n in range(len(values))]
        flags = "".join(f", {each} AS d{n}" for n, each in enumerate(differs))
        self._space.rows(
            f"CREATE TABLE changes AS SELECT old.position AS a, new.position AS b{flags} FROM old FULL JOIN new "
            f"ON {same} WHERE {' OR '.join(['old.position IS NULL', 'new.position IS NULL', *differs])}"
        )
        self._space.drop("old", "new")

    def by_content(self, limit: int) -> tuple[dict[str, Any], list[_Example]]:
        """Count how many more or fewer times each distinct sample occurs."""
        space = self._space
        space.load_hashes("hashes", self._old, self._columns, self._new.schema, split=-1)
        count = space.load_hashes("hashes", self._new, self._columns, self._old.schema, split=1)
        content = "content" if self._columns else "split"  # without a common column, no two samples are equal
        space.rows(
            "CREATE TABLE changes AS SELECT sum(split) AS gain, max(position) FILTER (split < 0) AS a, "
            f"max(position) FILTER (split > 0) AS b FROM hashes GROUP BY {content} HAVING gain <> 0"
        )
        space.drop("hashes")
        added, removed = space.row("SELECT sum(greatest(gain, 0)), sum(greatest(-gain, 0)) FROM changes")
        examples: list[_Example] = [
            (a, b, [])
            for kind in ("NULL, b FROM changes WHERE gain > 0", "a, NULL FROM changes WHERE gain < 0")
            for a, b in space.rows(f"SELECT {kind} ORDER BY ALL LIMIT ?", limit)
        ]
        return _totals(count, added or 0, removed or 0, 0), examples


def _totals(count: int, added: int, removed: int, changed: int) -> dict[str, Any]:
    return {"added": added, "removed": removed, "changed": changed, "unchanged": count - added - changed}


def _read_examples(
    space: Workspace, old: SampleTable, new: SampleTable, found: list[_Example]
) -> tuple[SampleChange, ...]:
    before = old.take((a for a, _, _ in found if a is not None), space.batches)
    after = new.take((b for _, b, _ in found if b is not None), space.batches)
    return tuple(
        SampleChange(None if a is None else before[a], None if b is None else after[b])
        if a is None or b is None
        else SampleChange({name: before[a][name] for name in names}, {name: after[b][name] for name in names})
        for a, b, names in found
    )


def _compare_schemas(before: Any, after: Any) -> dict[str, Any]:
    old, new = ({field.name: str(field.type) for field in schema} for schema in (before, after))
    return {
        "columns_added": {name: kind for name, kind in new.items() if name not in old},
        "columns_removed": {name: kind for name, kind in old.items() if name not in new},
        "columns_retyped": {
            name: (old[name], kind)
            for name, kind in new.items()
            if name in old and _LARGE.sub("", old[name]) != _LARGE.sub("", kind)
        },
    }


def _compare_files(before: Data, after: Data) -> dict[str, int]:
    if not all(names_directory(each.artifact.uri) for each in (before, after)):
        return {}
    old, new = ({file.name: file.digest for file in each.files} for each in (before, after))
    changed = sum(old.get(name, digest) != digest for name, digest in new.items())
    return {"added": len(new.keys() - old), "removed": len(old.keys() - new), "changed": changed}
