"""`synod md runs` and `synod md metrics`: run tables and metric curves in the terminal."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from replica.text.output import json_text, printable
from synod.cli.exit_status import EXIT_STATUS_HELP
from synod.cli.md.common import (
    at_option,
    find_page,
    limit_option,
    open_metadata,
    print_table,
    ref_argument,
    short,
    state_text,
    store_options,
    time_text,
    to_builtins,
    warn_of_hidden_run,
)

if TYPE_CHECKING:
    from synod.metadata import Metadata, MetricSummary, Page, Point
    from synod.metadata.model import AnyObject
    from synod.metadata.query.syntax import Field

METRICS_SHOWN: Final = 6
"""Default number of metric columns."""

PLOT_WIDTH: Final = 72
PLOT_HEIGHT: Final = 16


@click.command(epilog=EXIT_STATUS_HELP)
@click.argument("type", default="-", metavar="[EXPERIMENT|TYPE]")
@click.argument("filter", default="")
@click.option(
    "--order-by", multiple=True, default=["-created"], show_default=True, metavar="FIELD",
    help="As for find: metrics.loss.min or -metrics.acc.max, for example.",
)  # fmt: skip
@click.option(
    "-e", "--experiment", "experiments", multiple=True, metavar="NAME", help="Only this experiment; may be repeated."
)
@click.option(
    "-m", "--metric", "metrics", multiple=True, metavar="NAME",
    help="Show this metric, or a statistic such as loss.min; may be repeated.",
)  # fmt: skip
@click.option("-p", "--param", "shown", multiple=True, metavar="NAME", help="Show this parameter; may be repeated.")
@limit_option
@at_option
@store_options
def runs(
    *,
    type: str,  # noqa: A002
    filter: str,  # noqa: A002
    order_by: tuple[str, ...],
    experiments: tuple[str, ...],
    metrics: tuple[str, ...],
    shown: tuple[str, ...],
    limit: int,
    at: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the runs of an EXPERIMENT or a TYPE (- for all) that match FILTER, with their last metric values and tags.

    A word that names both means the type. Deleted runs are marked.
    """
    from synod.metadata.query.syntax import Field

    sorted_by = [] if as_json else [field.removeprefix("-") for field in order_by]
    shown = _with_missing(shown, [field.removeprefix("params.") for field in sorted_by if field.startswith("params.")])
    with open_metadata(as_json=as_json, **connection) as metadata:
        type_name, source = _scope(metadata, type, filter, experiments, at)
        found = find_page(
            metadata, type_name, source, kind="execution", order_by=order_by, limit=limit, at=at, deleted=True
        )
        ranking = [_sorted_metric(field) for field in sorted_by if field.startswith("metrics.")]
        names = [name for each in (*metrics, *ranking) for name in (each, _metric_field(each).key)]
        summaries = metadata.summaries(found.items, names=names if metrics else None, at=at)
        tags = {each.id: metadata.tags(each, at=found.revision) for each in found}
        params = {each.id: metadata.params(each, at=found.revision) if shown or as_json else {} for each in found}
    known = {name for own in summaries.values() for name in own}
    if not as_json:
        metrics = _with_missing(metrics or _default_metrics(summaries), ranking)
    fields = {
        name: Field("metrics", name, "last") if name in known else _metric_field(name) for name in metrics or known
    }
    listing = _RunListing(found, summaries, tags, params, fields)
    if as_json:
        click.echo(json_text({"items": listing.json_rows(), "next": found.next}))
        return
    listing.print_table(metrics, shown)
    if found.next is not None:
        click.echo("there are more: raise --limit, or narrow the filter", err=True)


def _default_metrics(summaries: Mapping[int, Mapping[str, MetricSummary]]) -> list[str]:
    """Return the most telling metrics, and of equal ones the most common."""
    from synod.metadata.metrics.ranking import rank_metrics, relevance_of

    counts = Counter(name for own in summaries.values() for name in own)
    return sorted(rank_metrics(counts), key=lambda name: (relevance_of(name), -counts[name]))[:METRICS_SHOWN]


def _with_missing(columns: Sequence[str], wanted: Sequence[str]) -> tuple[str, ...]:
    """Prepend the wanted columns that are not among those given, with or without their namespace."""
    present = {name.removeprefix("metrics.").removeprefix("params.") for name in columns}
    return (*(name for name in wanted if name not in present), *columns)


class _RunListing(NamedTuple):
    """A page of runs, their data by id, and the field that each metric column shows."""

    runs: Page
    summaries: Mapping[int, Mapping[str, MetricSummary]]
    tags: Mapping[int, dict[str, str]]
    params: Mapping[int, dict[str, Any]]
    fields: Mapping[str, Field]

    def json_rows(self) -> list[dict[str, Any]]:
        from synod.metadata.objects.spellings import TextColumns

        wanted = {field.key for field in self.fields.values()}
        labels, rows = TextColumns(), []
        for run in self.runs:
            labels.add(self.params[run.id], self.tags[run.id])
        for run in self.runs:
            metrics = to_builtins({name: own for name, own in self.summaries[run.id].items() if name in wanted})
            params = labels.convert(run, self.params[run.id], self.tags[run.id])
            rows.append(to_builtins(run) | {"metrics": metrics, "tags": self.tags[run.id], "params": params})
        return rows

    def print_table(self, metrics: Sequence[str], params: Sequence[str]) -> None:
        """Print the given columns."""
        logged = {name for own in self.params.values() for name in own}
        params = [name if name in logged else name.removeprefix("params.") for name in params]
        rows = [self._cells(run, metrics, params) for run in self.runs]
        headings = [f"metrics.{name}" if name in params else name for name in metrics]
        headings += [f"params.{name}" if name in metrics else name for name in params]
        print_table(("ID", "TYPE", "NAME", "STATE", "CREATED", *headings, "TAGS"), rows)

    def _cells(self, run: AnyObject, metrics: Sequence[str], params: Sequence[str]) -> tuple[str, ...]:
        from synod.metadata.model import SPELLING_TAG_PREFIX
        from synod.metadata.objects.spellings import logged_text

        tags = self.tags[run.id]
        cells = [str(run.id), run.type, run.name or "-", state_text(run), time_text(run.create_time_ms)]
        cells += [_metric_text(run, self.summaries[run.id], self.fields[name]) for name in metrics]
        cells += [short(logged_text(name, self.params[run.id].get(name, "-"), tags)) for name in params]
        pairs = [f"{name}={short(text)}" for name, text in tags.items() if not name.startswith(SPELLING_TAG_PREFIX)]
        return (*cells, " ".join(pairs) or "-")


def _scope(
    metadata: Metadata, word: str, source: str, experiments: Sequence[str], at: int | None
) -> tuple[str | None, str]:
    """Return the type and the filter that the arguments of `runs` stand for."""
    from synod.metadata import NotFound, UnknownType
    from synod.metadata.model import EXPERIMENT
    from synod.metadata.query.filters import add_conditions

    ids = [metadata.by_name(EXPERIMENT, name, at=at).id for name in experiments]
    type_name = None if word == "-" else word
    if type_name is not None and all(each.name != word for each in metadata.types(kind="execution", at=at)):
        try:
            ids.append(metadata.by_name(EXPERIMENT, word, at=at).id)
        except (NotFound, UnknownType):
            advice = f"`synod md ls {EXPERIMENT}` lists the experiments, and `synod md runs - FILTER` searches all"
            raise UnknownType(f"no experiment and no execution type is called {word!r}; {advice}") from None
        type_name = None
    if ids:
        source = add_conditions(source, [f"context_id IN ({', '.join(map(str, ids))})"])
    return type_name, source


def _sorted_metric(order: str) -> str:
    """Return the column for an order by a metric. Only the query knows the direction of ``best``."""
    from synod.metadata.query.plan import parse_order

    field = parse_order(order).field
    return field.key if field.part == "last" or field.part.startswith("best") else f"{field.key}.{field.part}"


def _metric_field(name: str) -> Field:
    """Parse ``loss``, ``loss.min`` or ``metrics.loss.min``."""
    from synod.metadata.query.plan import parse_order
    from synod.metadata.query.syntax import Field

    field = parse_order(f"metrics.{name.removeprefix('metrics.') or name}").field
    return Field("metrics", name, "last") if field.part.startswith("best") else field


def _metric_text(run: AnyObject, summaries: Mapping[str, MetricSummary], field: Field) -> str:
    from synod.metadata.query.plan import RelatedData, field_getter

    value = field_getter(run, RelatedData(metrics=summaries))(field)
    if value is None:
        return "-"
    return f"{value:.6g}" if isinstance(value, float) else str(value)


@click.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.argument("name", required=False)
@click.option("--plot", is_flag=True, help="Draw the curve.")
@at_option
@store_options
def metrics(*, ref: str, name: str | None, plot: bool, at: int | None, as_json: bool, **connection: Any) -> None:
    """Print a summary of a run's metrics, or every point of the metric NAME."""
    from synod.metadata.api.run_names import find_object

    if plot and name is None:
        raise click.UsageError("--plot draws one metric: name it")
    if plot and as_json:
        raise click.UsageError("--plot and --json are two formats: give one of them")
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = find_object(metadata, ref, at=at)
        # A model is often named like its run. It is meant only if it has metrics of its own.
        if found.kind != "execution" and not metadata.metric_names(found, at=at):
            found = find_object(metadata, ref, at=at, prefer_run=True)
        warn_of_hidden_run(metadata, ref, found, at=at)
        summaries = metadata.summaries([found], at=at)[found.id] if name is None else {}
        points = [] if name is None else list(metadata.metric(found, name, at=at))
        if found.kind == "artifact" and not points:
            values = [each for each in getattr(found, "metrics", ()) if name in {None, each} and each not in summaries]
            if values:
                advice = f"synod md show {found.id}{f' --at {at}' if at else ''} prints the version's values"
                click.echo(printable(f"{found.label} has no points of {', '.join(values)}; {advice}"), err=True)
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
