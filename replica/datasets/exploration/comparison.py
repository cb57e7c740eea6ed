"""`diff`: the samples, columns and files that differ between two versions.

Only each sample's key and a 64-bit hash of each of its cells are kept. The examples are read in a second pass.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from replica.datasets.content import ContentError, Data, WrongKey
from replica.datasets.content.sources import names_directory
from replica.datasets.exploration.results import Diff, SampleChange
from replica.extras import extra

if TYPE_CHECKING:
    from replica.datasets.exploration.sample_table import SampleTable
    from replica.datasets.exploration.workspace import Workspace

EXAMPLES: Final = 5

_Example = tuple[int | None, int | None, list[str]]
"""A sample's position in each version, and the columns to show if it is in both."""


def diff(before: Data, after: Data, *, key: str | Iterable[str] | None = None, examples: int = EXAMPLES) -> Diff:
    """Compare the rows of two versions, or their files if they have no table. The order of samples does not matter.

    Args:
        before: What ``md.open`` returned, or one of its splits.
        after: The same for the other version.
        key: The columns that identify a sample. By default a version's own key, or the path of a file.
        examples: How many added, removed and changed samples to return, each.

    Raises:
        WrongKey: The given key is not unique.
        ContentError: The data cannot be read, or only one version is a table.
    """
    with extra("data"):
        from replica.datasets.exploration.overlap import SplitContents
        from replica.datasets.exploration.sample_table import SampleTable
        from replica.datasets.exploration.workspace import open_workspace

    if examples < 0:
        raise ValueError(f"examples cannot be negative, and is {examples}")
    old, new = SampleTable(before), SampleTable(after)
    if old.unit != new.unit:
        raise ContentError(f"{before.name} has {old.unit} and {after.name} has {new.unit}, which cannot be compared")
    common = [name for name in new.schema.names if name in old.schema.names]
    given = [key] if isinstance(key, str) else list(key or ())
    old.require(given)
    new.require(given)
    keys = given or next((list(each) for each in (new.key, old.key) if each and set(each) <= set(common)), [])
    with open_workspace() as space:
        space.unify_nested_types(old.schema, new.schema)
        comparison = _Comparison(space, old, new, keys, [name for name in common if name not in keys])
        if keys and (repeating := comparison.find_repeated_key()):
            if given:
                raise WrongKey(f"two samples of {repeating} have the same {' and '.join(keys)}: choose another key")
            keys = []
        counts, found = comparison.by_key(examples) if keys else comparison.by_content(examples)
        content = [name for name in new.content() if name in old.content()]
        overlaps: dict[str, Any] = {}
        if content:
            earlier = SplitContents(space, "old_splits", old, content, other=new.schema)
            later = SplitContents(space, "new_splits", new, content, other=old.schema)
            overlaps = {
                "shared_before": earlier.shared(),
                "shared_after": later.shared(),
                "moved": later.moved_from(earlier),
            }
    return Diff(
        before=before.name,
        after=after.name,
        split=after.split_name,
        unit=new.unit,
        key=tuple(keys),
        files=_compare_files(before, after),
        examples=_read_examples(old, new, found),
        **counts,
        **overlaps,
        **_compare_schemas(old.schema, new.schema),
    )


class _Comparison:
    """The tables ``old`` and ``new`` of a workspace, with the keys ``k0``… and the hashes ``h0``… of two versions."""

    def __init__(
        self, space: Workspace, old: SampleTable, new: SampleTable, keys: Sequence[str], values: Sequence[str]
    ) -> None:
        from replica.datasets.exploration.workspace import comparable

        self._space, self._key_names, self._value_names = space, keys, values
        self._versions = {"old": old, "new": new}
        self._keys, self._hashes = [f"k{n}" for n in range(len(keys))], [f"h{n}" for n in range(len(values))]
        names = [*keys, *values]
        cells = [
            comparable(f"c{n}", old.schema.field(name).type, new.schema.field(name).type)
            for n, name in enumerate(names)
        ]
        stored = [f"{cell} AS {name}" for cell, name in zip(cells, self._keys, strict=False)]
        stored += [f"hash({cell}) AS {name}" for cell, name in zip(cells[len(keys) :], self._hashes, strict=True)]
        self._counts = [space.load(table, each, names, ["position", *stored]) for table, each in self._versions.items()]

    def find_repeated_key(self) -> str:
        """Return the name of a version in which the key is not unique, if there is one."""
        for (table, samples), count in zip(self._versions.items(), self._counts, strict=True):
            if (
                self._space.row(f"SELECT count(*) FROM (SELECT DISTINCT {', '.join(self._keys)} FROM {table})")[0]
                < count
            ):
                return samples.data.name
        return ""

    def by_key(self, limit: int) -> tuple[dict[str, Any], list[_Example]]:
        """Count the differences between samples with the same key."""
        space, same = self._space, " AND ".join(f"old.{key} IS NOT DISTINCT FROM new.{key}" for key in self._keys)
        differs = [f"old.{each} <> new.{each}" for each in self._hashes]
        flags = "".join(f", {each} AS d{n}" for n, each in enumerate(differs))
        space.rows(
            f"CREATE TABLE changes AS SELECT old.position AS a, new.position AS b{flags} FROM old FULL JOIN new "
            f"ON {same} WHERE {' OR '.join(['old.position IS NULL', 'new.position IS NULL', *differs])}"
        )
        sums = "".join(f", count(*) FILTER (d{n})" for n in range(len(differs)))
        total, added, removed, *by_column = space.row(
            f"SELECT count(*), count(*) FILTER (a IS NULL), count(*) FILTER (b IS NULL){sums} FROM changes"
        )
        examples = [
            (a, b, [*self._key_names, *(name for name, flag in zip(self._value_names, changed, strict=True) if flag)])
            for kind in ("a IS NULL", "b IS NULL", "a + b IS NOT NULL")
            for a, b, *changed in space.rows(f"SELECT * FROM changes WHERE {kind} ORDER BY b, a LIMIT ?", limit)
        ]
        columns = {name: count for name, count in zip(self._value_names, by_column, strict=True) if count}
        return self._totals(added, removed, total - added - removed) | {"changed_by_column": columns}, examples

    def by_content(self, limit: int) -> tuple[dict[str, Any], list[_Example]]:
        """Count how many more or fewer times each distinct sample occurs."""
        space, cells = self._space, ", ".join([*self._keys, *self._hashes])
        old, new = (f"hash({cells})" if cells else str(number) for number in range(2))
        space.rows(
            "CREATE TABLE changes AS SELECT sum(sign) AS gain, max(position) FILTER (sign < 0) AS a, "
            f"max(position) FILTER (sign > 0) AS b FROM (SELECT {old} AS content, -1 AS sign, position FROM old "
            f"UNION ALL SELECT {new}, 1, position FROM new) GROUP BY content HAVING gain <> 0"
        )
        added, removed = space.row("SELECT sum(greatest(gain, 0)), sum(greatest(-gain, 0)) FROM changes")
        examples: list[_Example] = [
            (a, b, [])
            for kind in ("NULL, b FROM changes WHERE gain > 0", "a, NULL FROM changes WHERE gain < 0")
            for a, b in space.rows(f"SELECT {kind} ORDER BY ALL LIMIT ?", limit)
        ]
        return self._totals(added or 0, removed or 0, 0), examples

    def _totals(self, added: int, removed: int, changed: int) -> dict[str, Any]:
        return {"added": added, "removed": removed, "changed": changed, "unchanged": self._counts[1] - added - changed}


def _read_examples(old: SampleTable, new: SampleTable, found: list[_Example]) -> tuple[SampleChange, ...]:
    before = old.take(a for a, _, _ in found if a is not None)
    after = new.take(b for _, b, _ in found if b is not None)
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
        "columns_retyped": {name: (old[name], kind) for name, kind in new.items() if old.get(name, kind) != kind},
    }


def _compare_files(before: Data, after: Data) -> dict[str, int]:
    if not all(names_directory(each.artifact.uri) for each in (before, after)):
        return {}
    old, new = ({file.name: file.digest for file in each.files} for each in (before, after))
    changed = sum(old.get(name, digest) != digest for name, digest in new.items())
    return {"added": len(new.keys() - old), "removed": len(old.keys() - new), "changed": changed}
