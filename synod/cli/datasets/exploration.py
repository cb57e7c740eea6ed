"""`synod data profile` and `synod data diff`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from replica.text.output import json_text, printable
from replica.text.plurals import counted
from synod.cli.arguments import is_given
from synod.cli.datasets.diff_limits import Limits, check_limits, limit_options, require_columns
from synod.cli.datasets.gate import exit_unless_passed, record_checks
from synod.cli.datasets.read_options import printing_warnings
from synod.cli.datasets.reporting import quote_padded
from synod.cli.datasets.stores import open_metadata, open_version, recording
from synod.cli.datasets.versions import content_errors
from synod.cli.md.common import store_options

if TYPE_CHECKING:
    from synod.datasets.exploration import ColumnProfile, Diff, Duplicate, Overlap, Profile
    from synod.metadata import Metadata

MISSING_CHANGE_MIN: Final = 0.05
"""A smaller change in the share of missing values is only in the JSON output."""

_split = click.option("--split", metavar="NAME", help="Only this split, such as train.")
_record = click.option(
    "--record/--no-record",
    default=False,
    help="Store the result, which has values from the data, as an annotation of the version. Default: off.",
)


@click.command()
@click.argument("version", metavar="NAME@VERSION")
@_split
@click.option("--label", metavar="COLUMN", help="Count the classes of this column. Default: label, class or target.")
@click.option(
    "--limit",
    type=click.IntRange(min=0),
    default=10,
    show_default=True,
    metavar="N",
    help="Duplicates and leaks to name.",
)
@_record
@store_options
@printing_warnings
def profile(
    *, version: str, split: str | None, label: str | None, limit: int, record: bool, as_json: bool, **connection: Any
) -> None:
    """Print the columns, missing values, distributions and class balance of a version.

    Also names duplicates, and the samples that its splits share. A version without a table is profiled by its files.
    """
    with content_errors(as_json=as_json), open_metadata(connection, as_json=as_json) as metadata:
        from synod.datasets import exploration

        data = open_version(metadata, version, split)
        found = exploration.profile(data, label=label, examples=limit)
        _report(metadata, found, _profile_lines(found, data.warnings), record=record, as_json=as_json)


@click.command()
@click.argument("before", metavar="NAME@VERSION")
@click.argument("after", metavar="[NAME@VERSION]", required=False)
@click.option("--split", "splits", multiple=True, metavar="NAME", help="Only this split. Give two to compare them.")
@click.option(
    "--key", multiple=True, metavar="COLUMN", help="A column that identifies rows. Default: the version's key."
)
@click.option(
    "--limit", type=click.IntRange(min=0), default=5, show_default=True, metavar="N", help="Examples of each kind."
)
@limit_options
@_record
@store_options
@printing_warnings
def diff(
    *,
    before: str,
    after: str | None,
    splits: tuple[str, ...],
    key: tuple[str, ...],
    limit: int,
    max_drift: dict[str | None, float],
    max_missing_increase: dict[str | None, float],
    max_row_change: float | None,
    record: bool,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the rows or files that were added, removed and changed from one version or split to another.

    Also names the columns whose distributions have drifted, and counts the samples that splits share or that moved to
    another split. If a limit is exceeded, the command exits with status 7 after it has written its results.
    The limits count as a check of the later version, whose result is recorded unless you pass --no-record.
    """
    if len(splits) > 2 or (after is None and len(splits) < 2):
        raise click.UsageError("give two versions, or two splits as in --split train --split test")
    limits = Limits(max_drift, max_missing_increase, max_row_change)
    with content_errors(as_json=as_json), open_metadata(connection, as_json=as_json) as metadata:
        from synod.datasets import exploration

        old = open_version(metadata, before, splits[0] if splits else None)
        new = open_version(metadata, after or before, splits[-1] if splits else None)
        found = exploration.diff(old, new, key=key, examples=limit)
        require_columns(limits, found)
        _report(metadata, found, _diff_lines(found), record=record, as_json=as_json)
    if checks := check_limits(limits, found, old.name):
        if record or not is_given("record"):  # a verdict holds no cell, so only --no-record leaves it out
            record_checks(new, checks, connection, as_json=as_json)
        exit_unless_passed(checks)


def _report(metadata: Metadata, found: Profile | Diff, lines: Iterator[str], *, record: bool, as_json: bool) -> None:
    from synod.datasets import exploration

    click.echo(json_text(msgspec.to_builtins(found)) if as_json else "\n".join(lines))
    if record:
        recording(lambda: exploration.record(metadata, found), as_json=as_json)


def _table(*rows: Sequence[object]) -> list[str]:
    from synod.cli.status import table

    return [
        "",
        *table([tuple(printable(f"{cell:,}" if isinstance(cell, int) else str(cell)) for cell in row) for row in rows]),
    ]


def _profile_lines(found: Profile, warnings: tuple[str, ...]) -> Iterator[str]:
    from synod.datasets.content.tables.type_advice import stays_text

    name = f"{found.version}, split {found.split}" if found.split else found.version
    yield printable(f"{name}: {found.count:,} {found.unit}, of which {found.duplicates:,} repeat another's content")
    yield from _named(found.duplicate_samples, found.duplicates)
    columns = [(each.name, each.type, each.missing, each.distinct, _summary(each)) for each in found.columns]
    yield from _table(("COLUMN", "TYPE", "MISSING", "DISTINCT", "VALUES"), *columns)
    for column in found.columns:
        if warning := next((each for each in warnings if stays_text(column.name) in each), None):
            yield printable(warning)  # once the column is converted, its placeholders are null too
            continue
        for text, count in column.placeholders.items():
            advice = f"to read that as null from CSV or Excel, publish with --missing {shlex.quote(text)}"
            yield printable(f"{column.name} has the text {text} in {count:,} {found.unit}: {advice}")
    if found.label:
        totals = found.label_counts
        rows = [
            (label, *(_share(found.classes[split].get(label, 0), total) for split, total in totals.items()))
            for label in found.classes[""]
        ]
        yield from _table((found.label, "ALL", *found.splits), *rows)
    if found.splits:
        yield from _table(("SPLIT", found.unit.upper()), *found.splits.items())
        yield from _uncompared(found)
        yield from _overlaps(found.shared, found.leaked_samples, "")
        if found.shared_but_for_keys:
            keys = ", ".join(found.possible_keys)
            yield from _overlaps(found.shared_but_for_keys, (), f"Apart from {keys}, ")
            yield printable(f"These samples have leaked unless the values of {keys} are part of their content.")
        elif not found.shared:
            yield "No split shares a sample with another."


def _uncompared(found: Profile | Diff) -> Iterator[str]:
    for split, names in found.empty_columns.items():
        yield printable(f"{split} has no values in {', '.join(names)}, so it is compared on the other columns.")
    for name in found.row_number_columns:
        yield printable(f"The column {name!r} only numbers the rows, so splits are compared without it.")


def _share(count: int, total: int) -> str:
    return f"{count:,} ({count / max(total, 1):.1%})"


def _summary(column: ColumnProfile) -> str:
    if column.histogram:
        most = max(count for _, _, count in column.histogram)
        bars = "".join(" ▁▂▃▄▅▆▇█"[-(-8 * count // most)] for _, _, count in column.histogram)
        low, high = column.histogram[0][0], column.histogram[-1][1]
        summary = f"{low:.6g} {bars} {high:.6g}, median {column.quartiles[1]:.6g}, mean {column.mean:.6g}"
        infinities = [each for each in (column.minimum, column.maximum) if each in {"-inf", "inf"}]
        return f"{summary}, not counting {' and '.join(map(str, infinities))}" if infinities else summary
    if column.frequent and not column.type.startswith(("date", "time")):
        return ", ".join(f"{quote_padded(value)[:30]} ({count:,})" for value, count in column.frequent[:3])
    return "" if column.minimum is None or column.maximum is None else f"{column.minimum[:30]} to {column.maximum[:30]}"


def _overlaps(
    overlaps: Sequence[Overlap], named: Sequence[Duplicate], where: str, verb: str = "are also in"
) -> Iterator[str]:
    for each in overlaps:
        yield printable(f"{where}{counted(each.count, 'sample', grouped=True)} of {each.second} {verb} {each.first}")
        own = [pair for pair in named if (pair.original.split, pair.sample.split) == (each.first, each.second)]
        yield from _named(own, each.count)


def _named(duplicates: Sequence[Duplicate], count: int) -> Iterator[str]:
    yield from (printable(f"  {each.sample} repeats {each.original}") for each in duplicates)
    if 0 < len(duplicates) < count:
        yield f"  and {count - len(duplicates):,} more; raise --limit to name them"


def _diff_lines(found: Diff) -> Iterator[str]:
    counts = ", ".join(f"{getattr(found, kind):,} {kind}" for kind in ("added", "removed", "changed", "unchanged"))
    before, after = found.before, found.after
    if found.split_before is not None:
        before, after = f"{before} ({found.split_before})", f"{after} ({found.split})"
    yield printable(f"{before} to {after}: {found.unit} {counts}")
    if not found.key:
        yield "There is no key, so a changed sample counts as removed and added: name one with --key."
    if found.files:
        yield f"All files: {', '.join(f'{count:,} {kind}' for kind, count in found.files.items())}"
    columns = [
        *((name, f"added ({kind})") for name, kind in found.columns_added.items()),
        *((name, f"removed ({kind})") for name, kind in found.columns_removed.items()),
        *((name, f"{old} is now {new}") for name, (old, new) in found.columns_retyped.items()),
        *((name, f"changed in {count:,} {found.unit}") for name, count in found.changed_by_column.items()),
    ]
    yield from _table(("COLUMN", "CHANGE"), *columns) if columns else ()
    yield from _drift_lines(found)
    yield from [""] * bool(found.examples)
    for each in found.examples:
        sign = "+" if each.before is None else "-" if each.after is None else "~"
        yield printable(f"{sign} {_cells(each.before or each.after or {}, each.after or each.before or {})}")
    yield from _uncompared(found)
    yield from _overlaps(found.shared_before, (), f"In {found.before}, ")
    yield from _overlaps(found.shared_after, found.leaked_samples, f"In {found.after}, ")
    yield from _overlaps(found.moved, found.moved_samples, f"In {found.after}, ", "were in the earlier")


def _drift_lines(found: Diff) -> Iterator[str]:
    measured = [each for each in found.drift if each.distance is not None]
    if drifted := [each for each in measured if each.has_drifted]:
        yield from _table(("COLUMN", "DRIFT", "CHANGE"), *((c.name, f"{c.distance:.2f}", c.summary) for c in drifted))
    elif measured:
        yield f"No drift was found in {counted(len(measured), 'column')}."
    if unmeasured := [each.name for each in found.drift if each.distance is None]:
        yield printable(f"Drift cannot be measured in {', '.join(unmeasured)}.")
    for each in found.drift:
        before, after = each.missing
        if abs(after - before) >= MISSING_CHANGE_MIN:
            yield printable(f"{each.name} was missing in {before:.0%} of the {found.unit}, and now is in {after:.0%}.")


def _cells(before: Mapping[str, str | None], after: Mapping[str, str | None]) -> str:
    def show(value: str | None) -> str:
        return "(null)" if value is None else quote_padded(value)

    return ", ".join(
        f"{name}: {show(old)}" + (f" -> {show(after[name])}" if after[name] != old else "")
        for name, old in before.items()
    )
