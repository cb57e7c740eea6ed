"""The regions and pictures of the study's page, from the results of ``synod bench study``."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from bench.figures.conditions import FiguresError
from bench.figures.markdown import table
from bench.report.formatting import mean_text
from bench.report.style import render
from bench.report.views import ExperimentView, experiments_of
from bench.results import Scalar, read_results
from bench.study.comparison import Row, count_agreement, rows_of
from bench.study.conclusions import conclusion_table
from bench.study.config import CONFIGURATIONS, StudyFigure, figures, published
from bench.study.html_report import drawings_of
from bench.study.suite import experiment_name
from bench.verdicts.summary import summarize

PICTURES: Final = ("lan", "conflict", "conflict-study", "locality", "locality-study")
"""The plots that the page shows."""


def study_page(directories: Sequence[Path]) -> tuple[dict[str, str], dict[str, bytes]]:
    """Return the page's regions, and its pictures by path.

    The directories together hold every figure. A picture that several of them can draw is taken from the last one.
    """
    views: dict[str, ExperimentView] = {}
    origins, pictures = [], {}
    for results in map(read_results, directories):
        manifest = results.manifest
        if len(results.runs) < len(manifest.planned):
            raise FiguresError(
                f"{results.path} has {len(results.runs)} of {len(manifest.planned)} runs; resume the study"
            )
        views |= {view.name: view for view in experiments_of(results)}
        command = shlex.join(["synod", *manifest.command[manifest.command.index("bench") :]])
        verdict = summarize(results)[0].replace("VERDICT", "Verdict")
        origins.append(f"Run on {manifest.created[:10]} with `{command}`. {verdict}.")
        for drawing in drawings_of(results):
            if drawing.kind in PICTURES:
                pictures[f"docs/images/study-{drawing.kind}.png"] = render(drawing.draw(), "png")
    if missing := [figure.name for figure in figures() if figure.name not in views]:
        raise FiguresError(f"these figures were not run with Synod's defaults: {', '.join(missing)}")
    rows = {figure.name: rows_of(figure, views, published()[1]) for figure in figures()}
    regions = {f"study-{figure.name}": "\n\n".join(_blocks(figure, views, rows[figure.name])) for figure in figures()}
    return regions | {"study": "\n\n".join(origins), "study-conclusions": table(*conclusion_table(rows))}, pictures


def _blocks(figure: StudyFigure, views: Mapping[str, ExperimentView], rows: list[Row]) -> Iterator[str]:
    yield figure.question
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
    if rows:
        source = "the study's model" if figure.network else "published"
        yield _legend(rows, "the value of the study's model" if figure.network else "the published value")
        yield _comparison(rows, source)


def _legend(rows: list[Row], reference: str) -> str:
    return (
        f"Each cell gives {reference} as the reference, then ours with Synod's defaults, then ours with the "
        "study's configuration. Our value is bold if it [agrees](#method) with the reference. "
        f"{count_agreement(rows, 'Values')}"
    )


def _rate(view: ExperimentView, label: str, value: Scalar) -> str:
    point = view.at(label, value)
    return mean_text(point.throughput if point else None)


def _comparison(rows: list[Row], source: str) -> str:
    cells: dict[str, dict[str, str]] = {}
    for row in rows:
        label = row.series.name if row.at == "" else f"{row.series.name}, {row.at:g} {row.unit_at}"
        ours = [f"**{row.text(name)}**" if row.agrees(name) else row.text(name) for name in CONFIGURATIONS]
        cells.setdefault(label, {})[row.region] = "; ".join([row.published_text, *ours]).replace(" ms", "")
    columns = list(dict.fromkeys(row.region for row in rows))
    header = (f"{source}; defaults; study", *(f"{column.title()}, ms" if column else "Peak" for column in columns))
    return table(header, [(label, *map(by_region.get, columns)) for label, by_region in cells.items()])
