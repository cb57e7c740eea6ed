"""Fills the marked regions of the manual and the README, and draws their pictures, from saved results."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, TypeVar

from bench.figures import micro_tables, plots, suite_tables
from bench.figures.conditions import FiguresError
from bench.figures.markdown import fill_regions, numbers, table
from bench.figures.plan import PLAN
from bench.figures.saved import Saved

PAGES: Final = ("README.md", "docs/reference/performance.md", "docs/reference/study.md")
PICTURES: Final = {
    "docs/images/headline.png": (plots.headline, "organisation"),
    "docs/images/failover.png": (plots.failover, "faults"),
}
NOT_MEASURED: Final = "Not measured."

TABLES: Final[dict[str, Callable[..., str]]] = {
    "etcd": suite_tables.like_for_like,
    "transactions": suite_tables.like_for_like,
    "own-client": suite_tables.own_client,
    "leaderless": suite_tables.leaderless,
    "organisation": micro_tables.organisation,
    "mlflow": micro_tables.mlflow,
    "run-table": micro_tables.run_table,
    "traces": micro_tables.traces,
    "sql": micro_tables.sql,
    "variants": suite_tables.variants,
    "containers": suite_tables.containers,
    "regions": suite_tables.regions,
    "advice": suite_tables.advice,
    "conflicts": suite_tables.conflicts,
    "migration": suite_tables.migration,
    "keys": micro_tables.keys,
    "lineage": micro_tables.lineage,
    "many-runs": micro_tables.searches,
    "point-rate": micro_tables.point_rate,
    "point-size": micro_tables.point_size,
    "long-curves": micro_tables.long_curves,
    "faults": suite_tables.faults,
    "switch": micro_tables.switch,
    "tls": micro_tables.tls,
    "authorization": micro_tables.authorization,
    "watches": micro_tables.watches,
}
"""The regions that hold a table, followed by its commands."""

SOURCES: Final = {
    "regions": ("calibration", "regions"),
    "advice": ("team-wan3", "serving-wan3", "team-offices"),
    "answers": ("variants",),
    "headline": ("organisation",),
    "failover": ("faults",),
    "summary": ("etcd", "own-client", "keys"),
}
"""The measurements that a region shows, unless it is only the one of the same name."""

_Content = TypeVar("_Content")


def render(
    saved: Mapping[str, Saved], root: Path, target: Path, *, mixed: bool = False, only: Collection[str] = ()
) -> list[str]:
    """Write the pages of the checkout ``root`` under ``target``, and return what could not be rendered.

    A region without a usable measurement says so: it never keeps the figures of an earlier run. With ``only``,
    just the regions that show those measurements are rewritten, and each says when and where it was measured.
    """
    if not saved:
        raise FiguresError("there are no saved results; run `make figures`, or name their directory with --into")
    if target == root and any(result.record.trial for result in saved.values()):
        raise FiguresError("these are results of a trial, which stay out of the manual; pass --trial")
    if len(saved) == len(PLAN) and len({(each.record.commit, each.record.platform) for each in saved.values()}) == 1:
        only = ()  # one statement of origin covers the whole page
    regions = {} if only else {"provenance": _provenance(saved, mixed=mixed)}
    problems: list[str] = []

    def attempt(name: str, build: Callable[..., _Content]) -> _Content | None:
        sources = SOURCES.get(name, (name,))
        if missing := [source for source in sources if source not in saved or not saved[source].usable]:
            problems.extend(f"{source} has no result" for source in missing)
            return None
        try:
            return build(*(saved[source] for source in sources))
        except (LookupError, ValueError, ArithmeticError, OSError) as error:
            problems.append(f"{name} has an incomplete result: {error!r}")
            return None

    others: dict[str, Callable[..., str]] = {
        "headline": _headline,
        "failover": _failover,
        "summary": _summary,
        "answers": suite_tables.variants_summary,
    }
    for name, build in (TABLES | others).items():
        sources = SOURCES.get(name, (name,))
        if only and not any(source in only for source in sources):
            continue
        if only and (missing := [source for source in sources if source not in saved]):
            problems.append(f"the region {name} keeps its earlier figures: it also needs {', '.join(missing)}")
            continue
        text = attempt(name, build)
        if text and name in TABLES:
            commands = "\n".join(saved[source].record.command for source in sources)
            text += f"\n\n```sh\n{commands}\n```"
            if only:
                text += "\n\n" + _provenance({source: saved[source] for source in sources}, mixed=True)
        regions[name] = text or NOT_MEASURED
    for path, (draw, source) in PICTURES.items():
        if (not only or source in only) and (picture := attempt(source, draw)):
            _write(target / path, picture)
    write_regions(regions, root, target)
    return list(dict.fromkeys(problems))


def write_regions(regions: Mapping[str, str], root: Path, target: Path) -> None:
    """Write the pages of ``root`` under ``target``, with these regions replaced."""
    for page in PAGES:
        _write(target / page, fill_regions((root / page).read_text(encoding="utf-8"), regions).encode())


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def _provenance(saved: Mapping[str, Saved], *, mixed: bool) -> str:
    origins: dict[str, list[str]] = {}
    for name, result in saved.items():
        origins.setdefault(f"commit `{result.record.commit}` with {result.record.platform}", []).append(name)
    main, *others = sorted(origins, key=lambda origin: -len(origins[origin]))
    exceptions = [f"{', '.join(origins[origin])} at {origin}" for origin in others]
    if exceptions and not mixed:
        raise FiguresError(
            f"most results were measured at {main}, but {'; '.join(exceptions)}. No page was changed. "
            "Measure them again, or render with --mixed, which says so on the page"
        )
    records = [result.record for result in saved.values()]
    versions = sorted({" ".join(pair) for record in records for pair in record.versions.items()}, key=str.lower)
    failures = [f"{name} ({result.record.error})" for name, result in saved.items() if result.record.error]
    sentences = [f"Measured on {min(record.started for record in records)[:10]} at {main}."]
    for title, items in (("Other programs", versions), ("Exceptions", exceptions), ("Ended with errors", failures)):
        if items:
            sentences.append(f"{title}: {', '.join(items)}.")
    return "\n".join(sentences)


def _headline(saved: Saved) -> str:
    output = saved.output
    own, other = (numbers(output["sides"][side]["sustained"]) for side in ("Synod", "MLflow"))
    return (
        "![Search latency as trainings are added, on Synod and on MLflow's server](docs/images/headline.png)\n\n"
        f"On one small machine, Synod sustained {own} live trainings while a search of their runs took under a second. "
        "MLflow's server\n"
        f"on PostgreSQL sustained {other} "
        "([method and limits](docs/reference/performance.md#live-trainings-and-searches))."
    )


def _failover(_: Saved) -> str:
    return "![Throughput while the leader is killed and restarted](../images/failover.png)"


def _summary(etcd: Saved, own_client: Saved, keys: Saved) -> str:
    views = {view.name: view for saved in (etcd, own_client) for view in saved.experiments}
    if any(run.verdict.bad for view in views.values() for run in view.runs):
        raise ValueError("a run violated consistency, and the summary has no verdicts")
    rows = []
    for client, experiment in (("etcd's client", "put"), ("Synod's batching client", "own-client")):
        for in_flight in (1, 512):
            points = suite_tables.points_at(views[experiment], in_flight)
            label = f"puts/s relative to etcd: {client}, {in_flight} in flight"
            both = points["synod"], points["etcd"]
            rows.append((label, suite_tables.throughput_ratio(*both), suite_tables.compare_with_etcd(points)))
    rows.append(("backup of a million keys", f"{keys.output['backup']:.1f} s", "not compared"))
    return table(("three replicas on one machine", "measured (95 % interval)", "compared with etcd"), rows)
