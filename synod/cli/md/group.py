"""The `synod md` command group, and its query commands: types, ls, find, show, lineage, history, audit."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from replica.text.output import json_text, printable
from synod.cli.arguments import reject_options
from synod.cli.exit_status import EXIT_STATUS_HELP
from synod.cli.md.artifact_root import root as root_command
from synod.cli.md.attempts import attempts
from synod.cli.md.common import (
    at_option,
    find_page,
    find_ref,
    kind_option,
    limit_option,
    open_metadata,
    print_table,
    ref_argument,
    short,
    state_text,
    store_options,
    time_text,
    to_builtins,
)
from synod.cli.md.import_export import export_command, import_command
from synod.cli.md.maintenance import backup, check, relocate, restore, upgrade
from synod.cli.md.promotions import promotions, rollback, stage
from synod.cli.md.protection import freeze, protect, protect_alias, protect_stage
from synod.cli.md.runs import metrics, runs
from synod.cli.md.space import delete, gc, prune, purge, usage
from synod.cli.md.tracking import cancel, download, logs, sync, takeover
from synod.cli.md.updates import alias, archive, move, publish, tag
from synod.cli.status import table
from synod.cli.summaries import SummaryGroup

if TYPE_CHECKING:
    from synod.metadata import Artifact, Metadata
    from synod.metadata.model import AnyObject, MetricSummary

TABLE_COLUMNS_MAX: Final = 120


@click.group(cls=SummaryGroup)
def md() -> None:
    """Machine-learning metadata: types, artifacts, runs, versions, lineage.

    REF names an object: an id, '#number' as the console shows it, MLflow's id of a run, Type:name, an alias, or
    name@version (name@latest) of a model, data set or package; or else the name of one run. Without endpoints, the
    commands use the cluster of `synod use`, or else the local store.
    """


@md.command(epilog=EXIT_STATUS_HELP)
@kind_option
@at_option
@store_options
def types(*, kind: Any, at: int | None, as_json: bool, **connection: Any) -> None:
    """Print the types: kind, name, properties (with * where they are indexed)."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        found = metadata.types(kind=kind, at=at)
    if as_json:
        click.echo(json_text([to_builtins(each) for each in found]))
        return
    rows = [
        (
            each.kind,
            each.name,
            " ".join(f"{name}:{kind}{'*' if name in each.index else ''}" for name, kind in each.properties.items()),
        )
        for each in found
    ]
    print_table(("KIND", "TYPE", "PROPERTIES"), rows)


@md.command("ls", epilog=EXIT_STATUS_HELP)
@click.argument("type", required=False)
@kind_option
@limit_option
@at_option
@store_options
def list_(*, type: str | None, kind: Any, limit: int, at: int | None, as_json: bool, **connection: Any) -> None:  # noqa: A002
    """Print the newest objects, of a TYPE or of all."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        page = metadata.find(type, kind=kind, order_by="-created", limit=limit, at=at, deleted=True)
    _objects(page.items, as_json=as_json, more=page.next)


@md.command(epilog=EXIT_STATUS_HELP)
@click.argument("type")
@click.argument("filter", default="")
@click.option(
    "--order-by", multiple=True, default=["id"], show_default=True, metavar="FIELD",
    help="A leading - sorts in descending order. Repeat to break ties.",
)  # fmt: skip
@click.option("--page", metavar="TOKEN", help="Continue from a page token.")
@limit_option
@at_option
@store_options
def find(
    *,
    type: str,  # noqa: A002
    filter: str,  # noqa: A002
    order_by: tuple[str, ...],
    page: str | None,
    limit: int,
    at: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the objects of a TYPE (- for all) that match FILTER.

    For example: synod md find Model "properties.acc > 0.9 AND context = 'exp7'" --order-by -properties.acc
    or: synod md find Train "metrics.loss < 0.1 AND tags.stage = 'baseline'" --order-by metrics.acc.best
    """
    with open_metadata(as_json=as_json, **connection) as metadata:
        type_name = None if type == "-" else type
        found = find_page(metadata, type_name, filter, order_by=order_by, page=page, limit=limit, at=at)
    _objects(found.items, as_json=as_json, more=found.next)


@md.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@at_option
@store_options
def show(*, ref: str, at: int | None, as_json: bool, **connection: Any) -> None:
    """Print an object with its properties, parameters, edges, contexts, aliases and metrics."""
    from synod.datasets.checks.results import verdict_of
    from synod.metadata.assets.checks import CHECK_TAG_PREFIX, decode_checks
    from synod.metadata.model import SPELLING_TAG_PREFIX
    from synod.metadata.objects.spellings import format_param

    with open_metadata(as_json=as_json, **connection) as metadata:
        revision = at or metadata.revision()
        found = find_ref(metadata, ref, at=revision)
        edges = metadata.edges(found, at=revision)
        others = {each: metadata.get(each, at=revision) for edge in edges for each in (edge.source, edge.target)}
        aliases = sorted(metadata.aliases(found, at=revision)) if found.kind == "artifact" else []
        metric_names = metadata.metric_names(found, at=revision)
        summaries = {} if as_json else metadata.summaries([found], at=revision)[found.id]
        tags = metadata.tags(found, at=revision)
        params = metadata.params(found, at=revision)
    checks = decode_checks(tags)
    if as_json:
        facts = {"object": to_builtins(found), "edges": [to_builtins(edge) for edge in edges], "params": params}
        facts |= {"verdict": verdict_of(checks), "checks": to_builtins(checks)} if checks else {}
        click.echo(json_text(facts | {"aliases": aliases, "metrics": metric_names, "tags": tags, "revision": revision}))
        return
    for name, value in _facts(found):
        click.echo(printable(f"{name:<14}{value}"))
    for name, param in params.items():
        spelling = tags.pop(SPELLING_TAG_PREFIX + name, None)
        text = spelling if spelling == format_param(param, spelling) else json.dumps(param)
        click.echo(printable(f"{'parameter':<14}{name} = {text}"))
    if checks:
        click.echo(f"{'verdict':<14}{verdict_of(checks)}")
    for recorded in checks:
        del tags[CHECK_TAG_PREFIX + recorded.name]
        counts = f" ({recorded.counts})" if recorded.counts else ""
        click.echo(printable(f"{'check':<14}{recorded.name} = {recorded.result}{counts}"))
    for name, text in tags.items():
        click.echo(printable(f"{'tag':<14}{name} = {text}"))
    for each in aliases:
        click.echo(printable(f"{'alias':<14}{each}"))
    values = _metric_values(found, summaries)
    for each in dict.fromkeys([*values, *metric_names]):
        click.echo(printable(f"{'metric':<14}{each} = {values.get(each, '-')}"))
    for edge in edges:
        other = others[edge.target if edge.source == found.id else edge.source]
        arrow = "→" if edge.source == found.id else "←"
        role = f" [{edge.role}]" if edge.role else ""
        click.echo(printable(f"{edge.kind:<12}{arrow} {other.label}{role}"))


@md.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@click.option(
    "--direction", type=click.Choice(["up", "down", "both"]), default="both", show_default=True,
    help="Upstream, downstream, or both.",
)  # fmt: skip
@click.option("--hops", type=click.IntRange(min=0), default=10, show_default=True, metavar="N", help="At most N edges.")
@click.option("--stop", default="", metavar="FILTER", help="Stop at objects that match this filter.")
@click.option("--dot", "as_dot", is_flag=True, help="Print a Graphviz graph.")
@click.option("--svg", "svg_path", type=click.Path(dir_okay=False), metavar="FILE", help="Draw it (needs Graphviz).")
@at_option
@store_options
def lineage(
    *,
    ref: str,
    direction: Any,
    hops: int,
    stop: str,
    as_dot: bool,
    svg_path: str | None,
    at: int | None,
    as_json: bool,
    **connection: Any,
) -> None:
    """Print the lineage of an object as a tree."""
    if as_json:
        reject_options("and --json are two formats: give one of them", "as_dot")
    from synod.metadata.query.rendering.graphs import dot, svg, tree

    with open_metadata(as_json=as_json, **connection) as metadata:
        revision = at or metadata.revision()
        root = find_ref(metadata, ref, at=revision)
        found = metadata.lineage(root, direction=direction, hops=hops, stop=stop, at=revision)
        if svg_path is not None:
            drawn = svg(dot(found))
            with click.open_file(svg_path, "wb") as file:
                file.write(drawn)
    if as_json:
        click.echo(
            json_text(to_builtins(found) | {"nodes": to_builtins([*found.nodes.values()]), "cut": sorted(found.cut)})
        )
    elif as_dot:
        click.echo(dot(found), nl=False)
    elif svg_path is None:
        for each in tree(found):
            click.echo(printable(each))


@md.command(epilog=EXIT_STATUS_HELP)
@ref_argument
@limit_option
@store_options
def history(*, ref: str, limit: int, as_json: bool, **connection: Any) -> None:
    """Print an object's states, newest first, with what changed in each."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        revision = metadata.revision()
        found = metadata.history(find_ref(metadata, ref, at=revision), limit=limit, at=revision)
    if as_json:
        click.echo(json_text(to_builtins(found)))
        return
    states = list(found.states)
    rows = []
    for state, before in zip(states, [*states[1:], None], strict=True):
        rows.append((str(state.revision), time_text(state.update_time_ms), _changes(before, state, found.complete)))
    print_table(("REVISION", "TIME", "CHANGES"), rows)
    if not found.complete:
        click.echo("earlier states have been compacted, or lie beyond the limit", err=True)


@md.command(epilog=EXIT_STATUS_HELP)
@click.argument("name", required=False)
@click.option(
    "--order-by",
    metavar="FIELD",
    help="Sort a model's unpurged versions by metrics.NAME, run.metrics.NAME or step; -FIELD descends.",
)
@at_option
@store_options
def versions(*, name: str | None, order_by: str | None, at: int | None, as_json: bool, **connection: Any) -> None:
    """Print the versions of a model, data set, annotation, split or package; without NAME, all of those."""
    if order_by is not None and name is None:
        raise click.UsageError("--order-by needs the NAME of a model")
    from synod.metadata.api.connection import on_backend

    with open_metadata(as_json=as_json, **connection) as metadata:
        revision = at or metadata.revision()
        if name is None:
            _print_assets(metadata, revision, as_json=as_json)
            return
        if order_by is None:
            found = [*metadata.versions(name, at=revision), *metadata.drafts(name, at=revision)]
        elif metadata.asset(name, at=revision).kind == "model":
            found = metadata.model_versions(name, order_by=order_by, at=revision)
        else:
            raise click.UsageError(f"--order-by sorts the versions of a model, and {name!r} is not one")
        verdicts = on_backend(metadata, lambda backend: backend.checks.verdicts(found, revision))
    if as_json:
        click.echo(json_text([to_builtins(each) | {"verdict": verdicts.get(each.id)} for each in found]))
        return
    _print_versions(found, order_by, verdicts)


def _print_assets(metadata: Metadata, revision: int, *, as_json: bool) -> None:
    """Print each asset with the number and the verdict of its latest version."""
    from synod.metadata.api.connection import on_backend

    assets = on_backend(metadata, lambda backend: backend.assets.with_latest(revision))
    latest = [version for _, version in assets if version]
    verdicts = on_backend(metadata, lambda backend: backend.checks.verdicts(latest, revision))
    listed = [
        (asset, version.version, verdicts.get(version.id)) if version else (asset, "", None)
        for asset, version in assets
    ]
    if as_json:
        click.echo(json_text([to_builtins(each) | {"latest": n, "verdict": verdict} for each, n, verdict in listed]))
        return
    rows = [(each.kind, each.name, number or "-", str(each.count), verdict or "-") for each, number, verdict in listed]
    width = 5 if verdicts else 4
    print_table(("KIND", "NAME", "LATEST", "VERSIONS", "VERDICT")[:width], [row[:width] for row in rows])


def _print_versions(found: list[Artifact], order_by: str | None, verdicts: Mapping[int, str]) -> None:
    """Print versions, with the steps and as many of the first metrics as fit in `TABLE_COLUMNS_MAX`."""
    from synod.metadata.metrics.ranking import METRICS_SHOWN, rank_metrics
    from synod.metadata.runs.scores.ordering import ordered_metric

    headings, rows = ["VERSION", "STATE", "ID", "CREATED", "URI", "DIGEST"], [[*_version(each)] for each in found]
    if verdicts:
        headings.insert(2, "VERDICT")
        for row, each in zip(rows, found, strict=True):
            row.insert(2, verdicts.get(each.id, "-"))
    sorted_by = ordered_metric(order_by or "version")
    names = rank_metrics({name for each in found for name in each.metrics}, sorted_by)[:METRICS_SHOWN]
    if order_by or names:  # the long URI and digest would push the metrics off the screen; --json has them
        headings, rows = headings[:-2], [row[:-2] for row in rows]
    if names or any(each.step is not None for each in found):
        headings.append("STEP")
        for row, each in zip(rows, found, strict=True):
            row.append("-" if each.step is None else str(each.step))
    while True:
        cells = [[_score(each, name) for name in names] for each in found]
        whole = [[*headings, *map(short, names)], *(row + own for row, own in zip(rows, cells, strict=True))]
        lines = table(whole)
        if len(names) < 2 or max(map(len, lines)) <= TABLE_COLUMNS_MAX:
            break
        names.remove(next(name for name in reversed(names) if name != sorted_by))
    click.echo("\n".join(lines))
    if any(each.metric_origins.get(name) == "inferred" for each in found for name in names):
        click.echo("~ inferred by an earlier release, and perhaps measured on other weights", err=True)


def _score(version: Artifact, name: str) -> str:
    """Format a version's value, with a mark if it is inferred, and with its data set."""
    if name not in version.metrics:
        return "-"
    mark = "~" if version.metric_origins.get(name) == "inferred" else ""
    dataset = f" on {short(version.metric_datasets[name])}" if name in version.metric_datasets else ""
    return f"{mark}{version.metrics[name]:.6g}{dataset}"


@md.command(epilog=EXIT_STATUS_HELP)
@click.argument("ref", required=False)
@click.option("--since", type=click.IntRange(min=0), default=0, metavar="REVISION", help="From this revision on.")
@store_options
def audit(*, ref: str | None, since: int, as_json: bool, **connection: Any) -> None:
    """Print the audit log in commit order, for one object or for all. A line ends with the aliases and stages moved."""
    with open_metadata(as_json=as_json, **connection) as metadata:
        identity = None if ref is None else find_ref(metadata, ref).id
        for each in metadata.audit(identity, since=since):
            if as_json:
                click.echo(json_text(to_builtins(each)))
            else:
                objects = " ".join(map(str, each.objects))
                fields = (str(each.revision), time_text(each.time_ms), each.actor, each.action, objects, *each.promoted)
                user = [f"user={each.user}"] if each.user else []
                token = [f"token={each.token}"] if each.token else []
                click.echo("\t".join(map(printable, (*fields, *token, *user))))


# -------------------------------------------------------------------------------------------------------------- helpers


def _objects(found: Sequence[AnyObject], *, as_json: bool, more: str | None) -> None:
    if as_json:
        click.echo(json_text({"items": [to_builtins(each) for each in found], "next": more}))
        return
    rows = [
        (
            str(each.id),
            each.type,
            each.name or "-",
            state_text(each),
            time_text(each.create_time_ms),
            " ".join(f"{name}={short(value)}" for name, value in sorted(each.properties.items())) or "-",
        )
        for each in found
    ]
    print_table(("ID", "TYPE", "NAME", "STATE", "CREATED", "PROPERTIES"), rows)
    if more is not None:
        click.echo(f"there are more: --page {more}", err=True)


def _facts(found: AnyObject) -> Iterator[tuple[str, str]]:
    omitted = {"properties", "custom", "create_time_ms", "update_time_ms", "asset", "metrics", "is_best", "position"}
    omitted |= {"metric_origins", "metric_datasets"}
    if not getattr(found, "is_cut_off", False):
        omitted.add("is_cut_off")
    for name in found.__struct_fields__:
        value = getattr(found, name)
        if name not in omitted and value not in {None, ""}:
            yield name, str(value)
    yield "create time", time_text(found.create_time_ms)
    yield "update time", time_text(found.update_time_ms)
    for kind in ("properties",) if getattr(found, "asset", 0) else ("properties", "custom"):
        for name, value in sorted(getattr(found, kind).items()):
            yield ("property" if kind == "properties" else "custom"), f"{name} = {json.dumps(value)}"


def _metric_values(found: AnyObject, summaries: Mapping[str, MetricSummary]) -> dict[str, str]:
    """Return the text of each metric's value. A score that was logged to a version replaces that of its training."""
    values = {}
    for name, value in getattr(found, "metrics", {}).items():
        is_inferred = getattr(found, "metric_origins", {}).get(name) == "inferred"
        dataset = getattr(found, "metric_datasets", {}).get(name)
        values[name] = f"{value}{' (inferred)' if is_inferred else ''}{f' on {dataset}' if dataset else ''}"
    return values | {name: str(summary.last) for name, summary in summaries.items()}


def _changes(before: AnyObject | None, after: AnyObject, complete: bool) -> str:
    if before is None:
        return "created" if complete else "(unknown)"
    old, new = to_builtins(before), to_builtins(after)
    quiet = {"revision", "update_time_ms"}
    names = [name for name in new.keys() | old.keys() if name not in quiet and new.get(name) != old.get(name)]
    return ", ".join(f"{name}: {short(old.get(name))} → {short(new.get(name))}" for name in sorted(names)) or "-"


def _version(of: Artifact) -> tuple[str, ...]:
    state = f"{of.state} (cut off)" if of.is_cut_off else of.state
    return of.version or "-", state, str(of.id), time_text(of.create_time_ms), of.uri or "-", of.digest or "-"


md.add_section("Follow runs", runs, metrics, logs, attempts, tag, move, cancel, sync)
md.add_section("Use and promote versions", versions, download, alias, promotions, rollback, stage, publish)
md.add_section("Protect versions", protect_alias, protect_stage, protect, freeze)
md.add_section("Explore any object", show, find, list_, lineage, history, audit, types)
md.add_section("Free space", usage, gc, delete, prune, archive, purge)
md.add_section("Copy one store (for a cluster: synod backup --all)", backup, restore, export_command, import_command)
md.add_section("Maintain the store", check, root_command, relocate, upgrade, takeover)
