"""`synod md runs` and `synod md metrics`: run tables and metric curves in the terminal."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click

from replica.cli.exit_status import EXIT_STATUS_HELP
from replica.cli.md.common import (
    at_option,
    limit_option,
    open_metadata,
    print_table,
    ref_argument,
    short,
    store_options,
    time_text,
    to_builtins,
)
from replica.output import json_text, printable

if TYPE_CHECKING:
    from replica.metadata import MetricSummary, Point

METRICS_SHOWN: Final = 6
"""Default number of metric columns; the most common metrics are shown."""

PLOT_WIDTH: Final = 72
PLOT_HEIGHT: Final = 16


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("type", default="-")
@click.argument("filter", default="")
@click.option(
    "--order-by", multiple=True, default=["-created"], show_default=True, metavar="FIELD",
    help="As for find: metrics.loss.min or -metrics.acc.max, for example.",
)  # fmt: skip
@click.option("-m", "--metric", "metrics", multiple=True, metavar="NAME", help="Show this metric; may be repeated.")
@click.option("-p", "--param", "shown", multiple=True, metavar="NAME", help="Show this parameter; may be repeated.")
@limit_option
@at_option
@store_options
def runs(
    *,
    type: str,  # noqa: A002
    filter: str,  # noqa: A002
    order_by: tuple[str, ...],
    metrics: tuple[str, ...],
    shown: tuple[str, ...],
    limit: int,
    at: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the runs of a TYPE (- for all) that match FILTER, with their last metric values and tags."""
    from replica.metadata.model import SPELLING_TAG_PREFIX
    from replica.metadata.objects.spellings import TextColumns, logged_text

    with open_metadata(as_json=as_json, **connection) as metadata:
        order = order_by if len(order_by) > 1 else order_by[0]
        found = metadata.find(
            None if type == "-" else type, filter, kind="execution", order_by=order, limit=limit, at=at
        )
        summaries = metadata.summaries(found.items, names=metrics or None, at=at)
        tags = {each.id: metadata.tags(each, at=found.revision) for each in found}
        params = {each.id: metadata.params(each, at=found.revision) if shown or as_json else {} for each in found}
    if as_json:
        labels = TextColumns()
        for each in found:
            labels.add(params[each.id], tags[each.id])
        rows = [
            to_builtins(each)
            | {"metrics": to_builtins(summaries[each.id]), "tags": tags[each.id]}
            | {"params": labels.convert(each, params[each.id], tags[each.id])}
            for each in found.items
        ]
        click.echo(json_text({"items": rows, "next": found.next}))
        return
    common = [
        name for name, _ in Counter(name for some in summaries.values() for name in some).most_common(METRICS_SHOWN)
    ]
    columns = list(metrics) or common
    print_table(
        ("ID", "TYPE", "NAME", "STATE", "CREATED", *columns, *shown, "TAGS"),
        [
            (
                str(each.id),
                each.type,
                each.name or "-",
                getattr(each, "state", "-"),
                time_text(each.create_time_ms),
                *(f"{summaries[each.id][name].last:.6g}" if name in summaries[each.id] else "-" for name in columns),
                *(short(logged_text(name, params[each.id].get(name, "-"), tags[each.id])) for name in shown),
                " ".join(
                    f"{name}={short(text)}"
                    for name, text in tags[each.id].items()
                    if not name.startswith(SPELLING_TAG_PREFIX)
                )
                or "-",
            )
            for each in found
        ],
    )
    if found.next is not None:
        click.echo("there are more: raise --limit, or narrow the filter", err=True)


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.argument("name", required=False)
@click.option("--plot", is_flag=True, help="Draw the curve.")
@at_option
@store_options
def metrics(*, ref: str, name: str | None, plot: bool, at: int | None, as_json: bool, **connection: Any) -> None:
    """Print a summary of a run's metrics, or every point of the metric NAME."""
    if plot and name is None:
        raise click.UsageError("--plot draws one metric: name it")
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = metadata.lookup(ref, at=at)
        summaries = metadata.summaries([found], at=at)[found.id] if name is None else {}
        points = [] if name is None else list(metadata.metric(found, name, at=at))
    if name is None:
        _print_summaries(summaries, as_json=as_json)
    elif as_json:
        click.echo(json_text([{"step": each.step, "value": each.value, "time_ms": each.time_ms} for each in points]))
    elif plot:
        for line in plot_lines(points):
            click.echo(printable(line))
    else:
        print_table(("STEP", "VALUE", "TIME"), [(str(each.step), repr(each.value), _moment(each)) for each in points])


def _print_summaries(summaries: Mapping[str, MetricSummary], *, as_json: bool) -> None:
    if as_json:
        click.echo(json_text(to_builtins(summaries)))
        return
    rows = [
        (
            metric,
            f"{each.last:.6g}",
            str(each.step),
            *_extreme(each.min, each.min_step),
            *_extreme(each.max, each.max_step),
        )
        for metric, each in summaries.items()
    ]
    print_table(("METRIC", "LAST", "STEP", "MIN", "AT", "MAX", "AT"), rows)


def _extreme(value: float | None, step: int) -> tuple[str, str]:
    return ("-", "-") if value is None else (f"{value:.6g}", str(step))


def _moment(point: Point) -> str:
    if not point.time_ms:
        return "-"
    return datetime.fromtimestamp(point.time_ms / 1000, UTC).isoformat(sep=" ", timespec="milliseconds")[:-6]


def plot_lines(points: Sequence[Point]) -> list[str]:
    """Plot a curve as lines of text. Every finite point is drawn, so extremes stay visible."""
    finite = [each for each in points if math.isfinite(each.value)]
    if not finite:
        return ["there is no finite value to draw"]
    low, high = min(each.value for each in finite), max(each.value for each in finite)
    first, last = finite[0].step, finite[-1].step
    rows = [[" "] * PLOT_WIDTH for _ in range(PLOT_HEIGHT)]
    for each in finite:
        column = round((each.step - first) / (last - first or 1) * (PLOT_WIDTH - 1))
        # Halves, so that the difference of two large values does not overflow.
        share = (each.value / 2 - low / 2) / (high / 2 - low / 2 or 1)
        rows[PLOT_HEIGHT - 1 - round(share * (PLOT_HEIGHT - 1))][column] = "*"
    labels = {0: f"{high:.6g}", PLOT_HEIGHT - 1: f"{low:.6g}"}
    width = max(map(len, labels.values()))
    lines = [f"{labels.get(number, ''):>{width}} |{''.join(row).rstrip()}" for number, row in enumerate(rows)]
    ends = f"{first}{last:>{PLOT_WIDTH - len(str(first))}}" if last != first else str(first)
    lines += [f"{'':>{width}} +{'-' * PLOT_WIDTH}", f"{'':>{width}}  {ends}"]
    if len(finite) < len(points):
        lines.append(f"{len(points) - len(finite)} of {len(points)} points are not finite, and not drawn")
    return lines
