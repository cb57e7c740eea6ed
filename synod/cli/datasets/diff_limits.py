"""The limits of `synod data diff`, by which a pipeline fails if a new version has changed too much."""

from __future__ import annotations

import math
import shlex
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from replica.text.output import printable

if TYPE_CHECKING:
    from synod.datasets.checks import Check
    from synod.datasets.exploration import Diff

ByColumn = Mapping[str | None, float]
"""Limits by the name of a column. That of None holds for the other columns."""

_UNCHECKED: Final = "so it may exceed its limit"


class Limits(NamedTuple):
    """What the flags allow. Each is a share, such as 0.2."""

    drift: ByColumn
    missing_increase: ByColumn
    row_change: float | None


def _parse_share(text: str, maximum: float) -> float:
    try:
        share = float(text.removesuffix("%")) / (100 if text.endswith("%") else 1)
    except ValueError:
        share = math.nan
    if not 0 <= share <= maximum:
        raise click.BadParameter(f"{text!r} is not a share such as 0.2 or 20%")
    return share


def _parse_by_column(_context: click.Context, _parameter: click.Parameter, texts: tuple[str, ...]) -> ByColumn:
    parts = (text.rpartition("=") for text in texts)
    return {column if sign else None: _parse_share(share, 1) for column, sign, share in parts}


def limit_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the flags for the fields of `Limits`."""
    by_column: dict[str, Any] = {"multiple": True, "metavar": "[COLUMN=]SHARE", "callback": _parse_by_column}
    command = click.option(
        "--max-row-change",
        metavar="SHARE",
        callback=lambda _context, _parameter, text: None if text is None else _parse_share(text, math.inf),
        help="Fail if the number of rows rises or falls by more than this share, such as 0.2.",
    )(command)
    command = click.option(
        "--max-missing-increase",
        **by_column,
        help="Fail if a column's share of missing values rises by more; repeatable.",
    )(command)
    return click.option(
        "--max-drift",
        **by_column,
        help="Fail if a column's drift exceeds this; repeatable. Keys, row numbers and times count only if named.",
    )(command)


def require_columns(limits: Limits, found: Diff) -> None:
    """Refuse a limit for a column that neither version has, since it would never fail."""
    known = [*(each.name for each in found.drift), *found.columns_added, *found.columns_removed]
    for name in (*limits.drift, *limits.missing_increase):
        if name is not None and name not in known:
            problem = f"a limit names the column {name!r}, and the versions have {', '.join(known)}"
            raise click.UsageError(printable(f"{problem}. Nothing was recorded"))


def check_limits(limits: Limits, found: Diff, earlier: str) -> list[Check]:
    """Report on standard error, and return a check for each flag.

    Its name tells the flag and the ``earlier`` version, so that another comparison never replaces its result.
    """
    from synod.datasets.checks.results import Check, name_in_split

    results: dict[str, tuple[list[str], list[str]]] = {}
    if limits.row_change is not None:
        results["row change"] = [*_exceeded_rows(limits, found)], []
    if limits.drift:
        results["drift"] = [*_exceeded_drift(limits, found)], [*_unchecked_drift(limits, found)]
    if limits.missing_increase:
        results["missing increase"] = [*_exceeded_missing(limits, found)], [*_unchecked_missing(limits, found)]
    lines = [f"Limit exceeded: {line}" for exceeded, _ in results.values() for line in exceeded]
    lines += [f"Error: {line}" for _, unchecked in results.values() for line in unchecked]
    for line in (*_notes(limits, found), *(lines or ["No limit is exceeded."])) if results else ():
        click.echo(printable(line), err=True)
    splits = found.split if found.split_before is None else f"{found.split_before} to {found.split}"
    checks = []
    for kind, (exceeded, unchecked) in results.items():
        name, rows = name_in_split(f"{kind} from {earlier}", splits), found.counts[1]
        if unchecked and not exceeded:
            checks.append(Check(name=name, result="undecided", rows=rows))
        else:
            checks.append(
                Check(name=name, result="failed" if exceeded else "passed", violations=len(exceeded), rows=rows)
            )
    return checks


def _drift_limit(limits: Limits, name: str, *, grows: bool = False) -> float:
    """Return 1, which no distance exceeds, for a column without a limit."""
    return limits.drift.get(name, 1 if grows else limits.drift.get(None, 1))


def _exceeded_rows(limits: Limits, found: Diff) -> Iterator[str]:
    before, after = found.counts
    if (
        limits.row_change is not None
        and before != after
        and (not before or abs(after - before) / before > limits.row_change)
    ):
        yield f"the {found.unit} went from {before:,} to {after:,}, which is more than {limits.row_change:g} of them"


def _exceeded_drift(limits: Limits, found: Diff) -> Iterator[str]:
    for each in found.drift:
        if each.exceeds(limit := _drift_limit(limits, each.name, grows=each.grows)):
            yield f"{each.name} has drifted by {each.distance:g}, which is more than {limit:g} ({each.summary})"


def _exceeded_missing(limits: Limits, found: Diff) -> Iterator[str]:
    general = limits.missing_increase.get(None, 1)
    for each in found.drift:
        (before, after), limit = each.missing, limits.missing_increase.get(each.name, general)
        if round(after - before, 12) > limit:  # 0.3 - 0.2 does not exceed 0.1
            yield f"the missing share of {each.name} rose from {before:.3g} to {after:.3g}, by more than {limit:g}"
    for name in found.columns_removed:
        if limits.missing_increase.get(name, general) < 1:
            yield f"{name} was removed, so all of its values are missing. {_exemption('--max-missing-increase', name)}"


def _unchecked_drift(limits: Limits, found: Diff) -> Iterator[str]:
    """Yield the limits that could not be checked. That for all columns leaves out those that never had a drift."""
    unmeasured = [*found.columns_removed, *(name for name in found.columns_added if name in limits.drift)]
    for each in found.drift:
        has_lost_its_values = each.missing[0] < each.missing[1] == 1 or not all(found.counts)
        is_retyped = each.name in found.columns_retyped and max(each.missing) < 1  # such as from numbers to lists
        if each.distance is None and (has_lost_its_values or is_retyped or each.name in limits.drift):
            unmeasured.append(each.name)
    for name in unmeasured:
        if _drift_limit(limits, name) < 1:
            yield f"the drift of {name} cannot be measured, {_UNCHECKED}. {_exemption('--max-drift', name)}"


def _unchecked_missing(limits: Limits, found: Diff) -> Iterator[str]:
    for name in found.columns_added:
        if limits.missing_increase.get(name, 1) < 1:
            exemption = _exemption("--max-missing-increase", name)
            yield f"{name} is new, and has no earlier share of missing values, {_UNCHECKED}. {exemption}"


def _exemption(flag: str, name: str) -> str:
    return f"To exempt the column, pass {flag} {shlex.quote(f'{name}=1')}"


def _notes(limits: Limits, found: Diff) -> Iterator[str]:
    moved = [each for each in found.drift if each.grows and each.exceeds(limits.drift.get(None, 1))]
    if exempt := ", ".join(each.name for each in moved if each.name not in limits.drift):
        yield f"The limit on drift does not cover keys, row numbers and times unless it names them: {exempt}."
    for each in found.drift:
        limit = _drift_limit(limits, each.name, grows=each.grows)
        if each.distance is not None and limit < each.distance <= each.noise:
            yield f"{each.name} differs by {each.distance:g}, but has so few values that chance explains {each.noise:g}"
