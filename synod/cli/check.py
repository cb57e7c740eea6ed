"""`synod check`: runs the linearizability checker on a recorded history."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click
import msgspec

from replica.system.garbage import gc_disabled
from replica.text.output import json_text, printable
from replica.text.plurals import counted
from replica.verification.checker import MODELS, UnknownModel, check, find_model
from replica.verification.diagram import draw_report
from replica.verification.edn import jepsen_lines, knossos_files, porcupine_lines
from replica.verification.history import History, HistoryError
from replica.verification.projection import Projection, project
from replica.verification.reader import read_history
from replica.verification.verdict import STATES_MAX, Budget, Report, Verdict
from synod.cli.arguments import Duration, OutputPath
from synod.cli.lazy import one_line

EXIT_STATUS: Final = {Verdict.OK: 0, Verdict.VIOLATION: 1, Verdict.UNKNOWN: 3}

PREFIX_SHOWN: Final = 12
"""How many of the last linearized operations are printed before a violation."""


@click.command(name="check")
@click.argument(
    "paths", metavar="HISTORY...", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False, path_type=Path)
)
@click.option("--model", "model_name", metavar="MODEL", help="Default: the one that the history names.")
@click.option("--initial", type=int, help="What the registers of a history from Jepsen hold at first.  [default: nil]")
@click.option("--html", metavar="OUT", type=OutputPath(), help="Write a diagram of the result.")
@click.option(
    "--budget",
    metavar="STATES",
    type=click.IntRange(min=1),
    default=STATES_MAX,
    show_default=True,
    help="How many states a search may explore.",
)
@click.option("--seconds", type=Duration(min_open=True), help="Also limit the search's time.")
@click.option(
    "--no-witness", "force_search", is_flag=True, help="Search, even where revisions give the order of operations."
)
@click.option(
    "--edn",
    metavar="OUT",
    type=click.Path(path_type=Path),
    help="Also export the history in Jepsen's EDN form, for another checker.",
)
@click.option(
    "--edn-for",
    "reader",
    type=click.Choice(["jepsen", "knossos", "porcupine"]),
    help="The layout: one file of [key value] pairs, a directory with a file per key, or a key-value log.  "
    "[default: jepsen]",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object for each history.")
def check_history(
    *,
    paths: Sequence[Path],
    model_name: str | None,
    initial: int | None,
    html: Path | None,
    budget: int,
    seconds: float | None,
    force_search: bool,
    edn: Path | None,
    reader: str | None,
    as_json: bool,
) -> None:
    """Check whether a recorded HISTORY of client operations is linearizable.

    It may be in Synod's format, or Jepsen's EDN or log. Several histories are checked one by one.

    For the replicas of a running cluster use `synod verify`, and for the files of a stopped one `synod inspect`.

    \b
    Exit status, for several histories the first of 2, 1, 3 and 0 that applies:
      0  ok: a linearization was found
      1  violation: there is none
      2  usage error, or a malformed history (the line is named)
      3  unknown: the budget ran out before either was shown
    """
    if reader is not None and edn is None:
        raise click.UsageError("--edn-for needs --edn OUT")
    if len(paths) > 1 and (html or edn):
        raise click.UsageError("--html and --edn take one history")
    if edn is not None and edn.exists() and (edn.samefile(paths[0]) or (edn.is_dir() and any(edn.iterdir()))):
        raise click.BadParameter(f"{edn} is the history itself, or a directory that is not empty", param_hint="--edn")
    statuses, limits = set(), Budget(states=budget, seconds=seconds)
    for path in paths:
        started = time.monotonic()
        try:
            history, report = _check(path, model_name, initial, limits, witness=not force_search)
        except click.UsageError as error:
            if len(paths) == 1:
                raise
            click.echo(printable(f"Error: {error.format_message()}"), err=True)
            statuses.add(error.exit_code)
            continue
        elapsed = time.monotonic() - started
        statuses.add(EXIT_STATUS[report.verdict])
        _write_files(history, report, html, edn, reader)
        if as_json:
            click.echo(json_text(msgspec.to_builtins(report) | {"seconds": round(elapsed, 3), "path": str(path)}))
        elif len(paths) == 1:
            _print(history, report, elapsed)
        else:
            click.echo(printable(f"{report.verdict:<9}  {path}: {report.explanation}"))
    if html is not None and not as_json:
        click.echo(printable(f"diagram     {html}"))
    sys.exit(min(statuses, key=(2, 1, 3, 0).index))


def _check(
    path: Path, model_name: str | None, initial: int | None, budget: Budget, *, witness: bool
) -> tuple[History, Report]:
    try:
        with gc_disabled():
            history = read_history(path, initial=initial)
        model = find_model(history.header.model if model_name is None else model_name)
        report = check(history, model, budget=budget, witness=witness)
    except UnknownModel as error:
        raise click.BadParameter(f"{path}: {error}", param_hint="--model") from None
    except HistoryError as error:
        raise click.UsageError(f"{path}: {error}") from None
    except OSError as error:
        raise click.UsageError(f"{path} cannot be read: {one_line(error)}") from None
    if not history.operations:
        raise click.UsageError(f"{path} has no operations, so nothing was checked")
    return history, report


def _write_files(history: History, report: Report, html: Path | None, edn: Path | None, reader: str | None) -> None:
    if html is not None:
        try:
            html.write_text(draw_report(history, report), encoding="utf-8")
        except OSError as error:
            raise click.BadParameter(one_line(error), param_hint="--html") from None
    if edn is not None:
        _export(project(history, report.model), edn, reader or "jepsen")


def _export(projection: Projection, path: Path, reader: str) -> None:
    accesses = projection.accesses
    try:
        if reader == "knossos":
            path.mkdir(exist_ok=True)
            for name, lines in knossos_files(accesses):
                (path / name).write_text("".join(lines), encoding="ascii")
        else:
            with path.open("w", encoding="ascii") as output:
                output.writelines(jepsen_lines(accesses) if reader == "jepsen" else porcupine_lines(accesses))
    except OSError as error:
        raise click.BadParameter(one_line(error), param_hint="--edn") from None
    keys = len({access.key for access in accesses})
    click.echo(
        printable(f"exported    {counted(len(accesses), 'register operation')} on {counted(keys, 'key')} to {path}"),
        err=True,
    )
    for reason, count in sorted(projection.omitted.items()):
        click.echo(f"omitted     {count}: {reason}", err=True)


def _print(history: History, report: Report, elapsed: float) -> None:
    colour = {Verdict.OK: "green", Verdict.VIOLATION: "red", Verdict.UNKNOWN: "yellow"}[report.verdict]
    click.echo(f"verdict     {click.style(str(report.verdict), fg=colour, bold=True)}: {printable(report.explanation)}")
    click.echo(f"model       {report.model}: {MODELS[report.model].summary}")
    click.echo(
        f"checked     {counted(report.operations, 'operation')}, {report.uncertain} of unknown outcome, "
        f"in {counted(report.parts, 'part')}"
    )
    explored = f", {counted(report.states, 'state')}" if report.states else ""
    click.echo(f"method      {report.method}{explored}, {elapsed:.2f} s")
    for reason, count in sorted(report.unchecked.items()):
        click.echo(f"unchecked   {count}: {printable(reason)}")
    if report.violation is None:
        return
    by_id = {operation.id: operation for operation in history.operations}
    violation = report.violation
    click.echo(f"where       {printable(violation.where)}")
    prefix = violation.prefix
    if len(prefix) > PREFIX_SHOWN:
        click.echo(f"            … {len(prefix) - PREFIX_SHOWN} operations that can be explained, then")
    numbered = list(enumerate(prefix, 1))[-PREFIX_SHOWN:]
    rows = [(str(number), identifier) for number, identifier in numbered]
    rows += [("!", identifier) for identifier in (*violation.related, violation.stuck)]
    for mark, identifier in rows:
        operation = by_id[identifier]
        answer = operation.result if operation.outcome == "ok" else operation.outcome
        line = f"line {operation.invoked_line}, client {operation.client}: {operation} → {answer}"
        click.echo(f"{mark:>10}  {printable(line)}")
