"""The output and the verdict of `synod data check` for declared constraints."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from replica.text.output import printable
from replica.text.plurals import counted

if TYPE_CHECKING:
    from synod.datasets.checks import Check
    from synod.datasets.detection.violations import Violation


def _reason(violation: Violation) -> str:
    """Return why a constraint cannot be decided, or nothing if it can."""
    from synod.datasets.detection.violations import Undecided

    return violation.reason if isinstance(violation, Undecided) else ""


def print_verdict(violations: Sequence[Violation], constraint_count: int, rows: int) -> None:
    """Print the violations, or that the constraints hold."""
    for violation in violations:
        verb = "" if _reason(violation) else "is violated by "
        click.echo(printable(f"Constraint {violation.constraint} {verb}{violation.summary()}"))
    if constraint_count and not violations:
        subject = "The constraint holds" if constraint_count == 1 else f"All {constraint_count} constraints hold"
        click.echo(f"{subject} for {counted(rows, 'row', grouped=True)}.")


def verdict_fields(violations: Sequence[Violation], constraint_count: int) -> dict[str, Any]:
    """Return the same facts for ``--json``."""
    listed = [
        {
            "constraint": each.constraint,
            "count": len(each.rows),
            "rows": [row + 1 for row in each.rows],
            "complete": each.complete,
        }
        | ({"undecided": reason} if (reason := _reason(each)) else {})
        for each in violations
    ]
    return {"violations": listed} | ({"constraints_hold": not violations} if constraint_count else {})


def as_check(violations: Sequence[Violation], name: str, rows: int) -> Check:
    """Return one check for all constraints. An undecided or sampled one is among the violations, without rows."""
    from synod.datasets.checks import Check

    if count := len({row for each in violations for row in each.rows}):
        return Check(name=name, result="failed", violations=count, rows=rows)
    return Check(
        name=name, result="undecided" if violations else "passed", violations=None if violations else 0, rows=rows
    )


def explain_undecided(violations: Sequence[Violation]) -> None:
    """Say on standard error why the gate does not pass, if no row violates a constraint."""
    for each in () if any(each.rows for each in violations) else violations:
        problem = (
            f"{each.summary()}. The results were written"
            if _reason(each)
            else "was checked only on a sample of the pairs of rows, so it may be violated. The results were written. "
            "Narrow it with an EQ predicate, or write it in SQL"
        )
        click.echo(printable(f"Error: the constraint {each.constraint} {problem}"), err=True)
