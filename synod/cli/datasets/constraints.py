"""The output and the exit status of `synod data check` for declared constraints."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import printable
from replica.text.plurals import counted

if TYPE_CHECKING:
    from synod.datasets.detection.violations import Violation

VIOLATED: Final = 7
"""The exit status of ``check --fail-on-violation``. The lower ones report errors (`exit_status`)."""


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


def require_constraints(violations: Sequence[Violation]) -> None:
    """Exit unless every constraint is known to hold. An undecided or sampled one is listed too, without rows."""
    if any(each.rows for each in violations):
        sys.exit(VIOLATED)
    for each in violations:
        problem = (
            f"{each.summary()}. The results were written"
            if _reason(each)
            else "was checked only on a sample of the pairs of rows, so it may be violated. The results were written. "
            "Narrow it with an EQ predicate, or check it without --fail-on-violation"
        )
        click.echo(printable(f"Error: the constraint {each.constraint} {problem}"), err=True)
    if violations:
        sys.exit(1)
