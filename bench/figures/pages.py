"""Publishes saved results as data files, and fills the marked regions of the manual and the README from those."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, TypeVar

from bench.figures import data_files, etcd_tables, micro_tables, plots, suite_tables, summaries
from bench.figures.conditions import FiguresError
from bench.figures.markdown import REGION, fill_regions
from bench.figures.plan import PLAN
from bench.figures.saved import Saved

STUDY_PAGE: Final = "docs/reference/study.md"
"""Its regions are written straight from a study's results, so no data file checks them."""

PAGES: Final = ("README.md", "docs/reference/performance.md", STUDY_PAGE)
PICTURES: Final = {
    "docs/images/variants.png": (plots.variants, "variants"),
    "docs/images/headline.png": (plots.headline, "organisation"),
    "docs/images/failover.png": (plots.failover, "faults"),
}
NOT_MEASURED: Final = "Not measured."

TABLES: Final[dict[str, Callable[..., str]]] = {
    "etcd": etcd_tables.like_for_like,
    "transactions": etcd_tables.like_for_like,
    "batched": etcd_tables.batched,
    "own-client": etcd_tables.own_client,
    "leaderless": suite_tables.leaderless,
    "organisation": micro_tables.organisation,
    "traces": micro_tables.traces,
    "sql": micro_tables.sql,
    "variants": suite_tables.variants,
    "shapers": suite_tables.shapers,
    "containers": suite_tables.containers,
    "regions": suite_tables.regions,
    "advice": suite_tables.advice,
    "conflicts": suite_tables.conflicts,
    "migration": suite_tables.migration,
    "keys": micro_tables.keys,
    "lineage": micro_tables.lineage,
    "point-size": micro_tables.point_size,
    "long-curves": micro_tables.long_curves,
    "pauses": micro_tables.pauses,
    "faults": suite_tables.faults,
    "switch": micro_tables.switch,
    "tls": micro_tables.tls,
    "authorization": micro_tables.authorization,
    "watches": micro_tables.watches,
    "fanout": micro_tables.fanout,
    "everyday": micro_tables.everyday,
}
"""The tables, which are followed by their commands. One is published if a page has a region of its name."""

SUMMARIES: Final[dict[str, Callable[..., str]]] = {
    "chart": summaries.chart,
    "rivals": summaries.rivals,
    "answers": summaries.answers,
    "summary": summaries.beside_etcd,
    "overview": summaries.overview,
    "headline": lambda _: "![Search latency as trainings are added](../images/headline.png)",
    "failover": lambda _: "![Throughput while the leader is killed and restarted](../images/failover.png)",
}

SOURCES: Final = {
    "regions": ("calibration", "regions"),
    "advice": ("team-wan3", "serving-wan3", "team-offices"),
    "chart": ("variants",),
    "rivals": ("etcd", "transactions"),
    "answers": ("variants",),
    "headline": ("organisation",),
    "failover": ("faults",),
    "shapers": ("netem", "relay"),
    "summary": ("etcd", "transactions", "batched"),
    "overview": ("pauses", "organisation", "everyday"),
}
"""The measurements that a region shows, unless it is only the one of the same name."""

_Content = TypeVar("_Content")


def sources_of(region: str) -> tuple[str, ...]:
    """Return the measurements that a region shows."""
    return SOURCES.get(region, (region,))


def shown_regions(root: Path) -> list[str]:
    """Return the tables and summaries that the pages of a checkout have."""
    found = {match[2] for page in PAGES for match in REGION.finditer((root / page).read_text(encoding="utf-8"))}
    return [name for name in TABLES | SUMMARIES if name in found]


def shown_measurements(root: Path) -> set[str]:
    """Return the measurements that the pages of a checkout show."""
    return {source for region in shown_regions(root) for source in sources_of(region)}


def render(
    saved: Mapping[str, Saved], root: Path, target: Path, *, mixed: bool = False, only: Collection[str] = ()
) -> list[str]:
    """Write the data files and pages of the checkout ``root`` under ``target``. Return what could not be rendered.

    The ``saved`` results, or ``only`` those named, replace their data files. If one has failed, its regions say so:
    they never keep the figures of an earlier run.
    """
    shown = shown_measurements(root)
    fresh = {name: result for name, result in saved.items() if name in shown and (name in only or not only)}
    if target == root and any(result.record.trial for result in fresh.values()):
        raise FiguresError("these are results of a trial, which stay out of the manual; pass --trial")
    if not (mixed or only) and len(origins := _origins(fresh)) > 1:
        listed = "; ".join(f"{', '.join(names)} at {origin}" for origin, names in origins.items())
        raise FiguresError(
            f"the results were not measured together: {listed}. No page was changed. "
            "Measure them again, or render with --mixed, which says so on the page"
        )
    data = data_files.read_data(root)
    for measurement in PLAN:
        if measurement.name in fresh:
            content = data_files.encode(fresh[measurement.name], measurement.details)
            _write(target / data_files.DATA / f"{measurement.name}.json", content)
            data[measurement.name] = data_files.decode(content)
    if not data:
        raise FiguresError("there are no saved results; run `make figures`, or name their directory with --into")
    regions, problems = _build_regions(data, root)
    problems += [f"{name} has no result" for name in only if name not in saved]
    for path, (draw, source) in PICTURES.items():
        if source in fresh and (picture := _attempt(source, draw, data, problems)):
            _write(target / path, picture)
    write_regions(regions, root, target)
    return list(dict.fromkeys(problems))


def check(root: Path) -> list[str]:
    """Return how the pages of a checkout disagree with its data files."""
    data = data_files.read_data(root)
    regions, problems = _build_regions(data, root)
    shown = shown_measurements(root)
    problems += [f"no page shows {data_files.DATA}/{name}.json" for name in sorted(data.keys() - shown)]
    problems += [f"{data_files.DATA}/{name}.json is missing" for name in sorted(shown - data.keys())]
    for page in PAGES:
        for match in REGION.finditer((root / page).read_text(encoding="utf-8")):
            if fill_regions(match[0], regions) != match[0]:
                problems.append(f"the region {match[2]} of {page} differs from its data")
            if match[2] not in regions and page != STUDY_PAGE:
                problems.append(f"nothing renders the region {match[2]} of {page}")
    return list(dict.fromkeys(problems))


def unpublished_tables(saved: Mapping[str, Saved], root: Path, names: Collection[str]) -> tuple[list[str], list[str]]:
    """Return those tables of the named measurements that no page has, and what could not be rendered."""
    shown, problems = shown_regions(root), list[str]()
    wanted = [name for name in TABLES if name not in shown and {*sources_of(name)} & {*names}]
    return [text for name in wanted if (text := _attempt(name, TABLES[name], saved, problems))], problems


def _build_regions(data: Mapping[str, Saved], root: Path) -> tuple[dict[str, str], list[str]]:
    """Return the text of each region, and what could not be rendered."""
    regions, problems = {"provenance": _provenance(data) if data else NOT_MEASURED}, list[str]()
    for name in shown_regions(root):
        text = _attempt(name, (TABLES | SUMMARIES)[name], data, problems)
        if text and name in TABLES:
            own = {source: data[source] for source in sources_of(name)}
            commands = "\n".join(result.record.command for result in own.values())
            files = ", ".join(f"[{source}.json](figures/{source}.json)" for source in own)
            text += f"\n\n```sh\n{commands}\n```\n\nData: {files}."
        regions[name] = text or NOT_MEASURED
    return regions, problems


def _attempt(
    name: str, build: Callable[..., _Content], data: Mapping[str, Saved], problems: list[str]
) -> _Content | None:
    """Build a region or a picture, or add to ``problems`` why that is impossible."""
    sources = sources_of(name)
    if missing := [source for source in sources if source not in data or not data[source].usable]:
        problems.extend(f"{source} has no result" for source in missing)
        return None
    try:
        return build(*(data[source] for source in sources))
    except (LookupError, ValueError, ArithmeticError) as error:
        problems.append(f"{name} has an incomplete result: {error!r}")
        return None


def write_regions(regions: Mapping[str, str], root: Path, target: Path) -> None:
    """Write the pages of ``root`` under ``target``, with these regions replaced."""
    for page in PAGES:
        _write(target / page, fill_regions((root / page).read_text(encoding="utf-8"), regions).encode())


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def _origins(saved: Mapping[str, Saved]) -> dict[str, list[str]]:
    origins: dict[str, list[str]] = {}
    for name in sorted(saved):
        origins.setdefault(saved[name].record.origin, []).append(name)
    return origins


def _provenance(saved: Mapping[str, Saved]) -> str:
    origins = _origins(saved)
    main, *others = sorted(origins, key=lambda origin: -len(origins[origin]))
    exceptions = [f"{', '.join(origins[origin])} at {origin}" for origin in others]
    records = [result.record for result in saved.values()]
    versions = sorted({" ".join(pair) for record in records for pair in record.versions.items()}, key=str.lower)
    failures = [f"{name} ({result.record.error})" for name, result in sorted(saved.items()) if result.record.error]
    first, last = (pick(record.started[:10] for record in records) for pick in (min, max))
    days = f"on {first}" if first == last else f"from {first} to {last}"
    sentences = [f"Measured {days} at {main}."]
    lists = {
        "Other programs": ", ".join(versions),
        "Exceptions": "; ".join(exceptions),
        "Ended with errors": ", ".join(failures),
    }
    sentences += [f"{title}: {items}." for title, items in lists.items() if items]
    return "\n".join(sentences)
