"""The regions of the study's page, from a results directory of ``synod bench study``."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from bench.figures.conditions import FiguresError
from bench.figures.markdown import table
from bench.report.formatting import mean_text
from bench.report.views import ExperimentView, experiments_of
from bench.results import Scalar, read_results
from bench.study.comparison import Row, findings, rows_of
from bench.study.config import BASE, StudyFigure, figures, published
from bench.study.suite import experiment_name
from bench.verdicts.summary import summarize


def study_regions(directory: Path) -> dict[str, str]:
    """Return a region for each figure, and one that says how they were made."""
    results = read_results(directory)
    manifest = results.manifest
    if len(results.runs) < len(manifest.planned):
        raise FiguresError(f"{directory} has {len(results.runs)} of {len(manifest.planned)} runs; resume the study")
    views = {view.name: view for view in experiments_of(results)}
    regions = {f"study-{figure.name}": "\n\n".join(_blocks(figure, views)) for figure in figures()}
    command = shlex.join(["synod", *manifest.command[manifest.command.index("bench") :]])
    sentence = summarize(results)[0].replace("VERDICT", "Verdict")
    return regions | {"study": f"Run on {manifest.created[:10]} with `{command}`.\n\n{sentence}."}


def _blocks(figure: StudyFigure, views: Mapping[str, ExperimentView]) -> Iterator[str]:
    yield figure.question
    rows = rows_of(figure, views, published()[1])
    if figure.shows == "along":
        for setting in figure.drawn:
            if view := views.get(experiment_name(figure.name, setting)):
                names = {series.label: series.name for series in figure.series}
                header = [f"operations/s; {figure.setting(setting).description}", *map(str, view.values)]
                header[-1] += f" {figure.unit}"
                yield table(
                    header,
                    [(names[label], *(_rate(view, label, value) for value in view.values)) for label in view.labels],
                )
    elif rows:
        yield _comparison(rows, "the study's model" if figure.network else "published")
    if rows:
        yield "\n".join(
            f"- **{finding.series.name}**: {finding.summary}. {finding.explanation}".rstrip()
            for finding in findings(figure, rows)
        )


def _rate(view: ExperimentView, label: str, value: Scalar) -> str:
    point = view.at(label, value)
    return mean_text(point.throughput if point else None)


def _comparison(rows: list[Row], source: str) -> str:
    cells: dict[str, dict[str, str]] = {}
    for row in rows:
        label = row.series.name if row.at == "" else f"{row.series.name}, {row.at:g} {row.unit_at}"
        cells.setdefault(label, {})[row.region] = f"{row.published_text}; {row.format(row.found[BASE])}"
    columns = list(dict.fromkeys(row.region for row in rows))
    header = (f"{source}; ours", *(column.title() or "Peak" for column in columns))
    return table(header, [(label, *map(by_region.get, columns)) for label, by_region in cells.items()])
