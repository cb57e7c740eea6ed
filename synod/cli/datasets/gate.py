"""What all gates share: they record their checks on the version, and exit with a status that gives their verdict."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import printable
from synod.cli.arguments import is_given
from synod.cli.datasets.stores import open_metadata
from synod.cli.exit_status import FAILED

if TYPE_CHECKING:
    from synod.datasets.checks import Check
    from synod.datasets.content import Data

VIOLATED: Final = 7
"""The exit status of a check that has failed. The lower ones report errors (`exit_status`)."""


def record_checks(data: Data, checks: Sequence[Check], connection: dict[str, Any], *, as_json: bool) -> None:
    """Record checks that have been printed. A caller who may only read gets a warning, unless it passed --record."""
    from synod.metadata.api.checks import record_if_allowed

    with open_metadata(connection, as_json=as_json) as metadata:
        refusal = record_if_allowed(metadata, data.id, checks, is_required=is_given("record"))
    if refusal:
        click.echo(printable(f"Warning: {refusal}; pass --no-record"), err=True)


def exit_unless_passed(checks: Sequence[Check]) -> None:
    """Exit with `VIOLATED` if a check has failed, and otherwise with `FAILED` if one is undecided."""
    from synod.datasets.checks.results import verdict_of

    if (verdict := verdict_of(checks)) in {"failed", "undecided"}:
        sys.exit(VIOLATED if verdict == "failed" else FAILED)
