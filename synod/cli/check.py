"""`synod check`: runs the linearizability checker on a recorded history."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Final

import click
import msgspec

from replica.text.output import json_text, printable
from replica.text.plurals import counted
from replica.verification.checker import MODELS, UnknownModel, check, find_model, gc_disabled
from replica.verification.diagram import draw_report
from replica.verification.edn import jepsen_lines, knossos_files, porcupine_lines
from replica.verification.history import History, HistoryError, read_history
from replica.verification.projection import Projection, project
from replica.verification.verdict import STATES_MAX, Budget, Report, Verdict
from synod.cli.arguments import Duration, OutputPath
from synod.cli.lazy import one_line

EXIT_STATUS: Final = {Verdict.OK: 0, Verdict.VIOLATION: 1, Verdict.UNKNOWN: 3}

PREFIX_SHOWN: Final = 12
"""How many of the last linearized operations are printed before a violation."""


@click.command(name="check")
@click.argument("path", metavar="HISTORY", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option("--model", "model_name", metavar="MODEL", help="Default: the one that the history names.")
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
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def check_history(
    *,
    path: Path,
    model_name: str | None,
    html: Path | None,
    budget: int,
    seconds: float | None,
    force_search: bool,
    edn: Path | None,
    reader: str | None,
    as_json: bool,
) -> None:
    """Check whether a recorded HISTORY of client operations is linearizable.

    For the replicas of a running cluster use `synod verify`, and for the files of a stopped one `synod inspect`.

    \b
    Exit status:
      0  ok: a linearization was found
      1  violation: there is none
      2  usage error, or a malformed history (the line is named)
      3  unknown: the budget ran out before either was shown
    """
    if reader is not None and edn is None:
        raise click.UsageError("--edn-for needs --edn OUT")
    if edn is not None and edn.exists() and (edn.samefile(path) or (edn.is_dir() and any(edn.iterdir()))):
        raise click.BadParameter(f"{edn} is the history itself, or a directory that is not empty", param_hint="--edn")
    started = time.monotonic()
    with gc_disabled():
        history = _read(path)
    try:
        model = find_model(history.header.model if model_name is None else model_name)
        report = check(history, model, budget=Budget(states=budget, seconds=seconds), witness=not force_search)
    except UnknownModel as error:
        raise click.BadParameter(str(error), param_hint="--model") from None
    except HistoryError as error:
        raise click.UsageError(f"{path}: {error}") from None
    elapsed = time.monotonic() - started
    if not history.operations:
        click.echo(printable(f"warning: {path} has no operations, so nothing was checked"), err=True)
    if html is not None:
        try:
            html.write_text(draw_report(history, report), encoding="utf-8")
        except OSError as error:
            raise click.BadParameter(one_line(error), param_hint="--html") from None
    if edn is not None:
        _export(project(history, model.name), edn, reader or "jepsen")
    if as_json:
        facts = msgspec.to_builtins(report) | {"seconds": round(elapsed, 3)}
        click.echo(json_text(facts))
    else:
        _print(history, report, elapsed)
        if html is not None:
            click.echo(printable(f"diagram     {html}"))
    sys.exit(EXIT_STATUS[report.verdict])


def _read(path: Path) -> History:
    try:
        return read_history(path)
    except HistoryError as error:
        raise click.UsageError(f"{path}: {error}") from None
    except OSError as error:
        raise click.UsageError(f"{path} cannot be read: {one_line(error)}") from None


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
