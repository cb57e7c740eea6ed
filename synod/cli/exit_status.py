"""Exit statuses of the client commands, and the mapping from client errors to them."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NoReturn

import click

from replica.text.output import json_text, printable

DONE: Final = 0
FAILED: Final = 1
USAGE: Final = 2
NOT_FOUND: Final = 3
CONDITION: Final = 4
NOT_DONE: Final = 5
UNKNOWN: Final = 6

EXIT_STATUS_HELP: Final = """\b
Exit status:
  0  success
  1  unexpected failure
  2  usage error, or an invalid request
  3  no such key or lease
  4  the condition did not hold; nothing was changed
  5  definitely not applied: unavailable, overloaded or rejected
  6  outcome unknown: read before you retry
"""
"""The epilog of each command's help."""


def fail(why: object, status: int) -> NoReturn:
    """Print an error on standard error and exit."""
    click.echo(f"Error: {printable(str(why))}", err=True)
    sys.exit(status)


@contextmanager
def exit_on_error(*, as_json: bool, special: Mapping[type[Exception], int] | None = None) -> Iterator[None]:
    """Turn a client error into a line on standard error (JSON with ``as_json``) and an exit status.

    ``special`` overrides the status for some error classes.
    """
    from replica.client import LeaseUnknown, SynodError, WrongCluster

    try:
        yield
    except SynodError as error:
        if isinstance(error, LeaseUnknown):  # its own advice names Python's methods
            error.advice = "`synod lease list` shows the leases that exist"
        elif isinstance(error, WrongCluster):
            error.advice = "check the endpoints and the versions; `synod use HOST:PORT` chooses another cluster"
        if as_json:
            facts = {
                "error": type(error).__name__,
                "message": error.reason,
                "may_have_taken_effect": error.may_have_taken_effect,
                "advice": error.advice,
            }
            if isinstance(revision := getattr(error, "revision", None), int):
                facts["revision"] = revision
            click.echo(json_text(facts), err=True)
        else:
            click.echo(f"Error: {printable(str(error))}", err=True)
        own = (status for kind, status in (special or {}).items() if isinstance(error, kind))
        sys.exit(next(own, None) or status_of(error))


def status_of(error: Exception) -> int:
    """Return the exit status for a client error."""
    from replica.client import (
        ConditionFailed,
        Conflict,
        Indefinite,
        InvalidArgument,
        LeaseExists,
        LeaseUnknown,
        NotCommitted,
    )

    if isinstance(error, Indefinite):
        return UNKNOWN
    if isinstance(error, ConditionFailed | Conflict | LeaseExists):
        return CONDITION
    if isinstance(error, LeaseUnknown):
        return NOT_FOUND
    if isinstance(error, InvalidArgument):
        return USAGE
    return NOT_DONE if isinstance(error, NotCommitted) else FAILED
